//! The queue of deleted posts whose comments, reactions and shares are still in the graph.

use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Row, Sql};

use super::deletions::id_at;
use super::{Storage, StorageError, hk_user, user_op};
use crate::id::Id;

const ADD: Sql = Sql {
    name: "queue a deleted post",
    text: "INSERT INTO feed_deleted_posts (hk, user_id, post_id, attempts) VALUES ($1, $2, $3, 1)
           ON CONFLICT (hk, user_id, post_id) DO UPDATE SET attempts = feed_deleted_posts.attempts + 1",
};
const LIST: Sql = Sql {
    name: "a page of deleted posts",
    text: "SELECT hk, user_id, post_id, attempts FROM feed_deleted_posts ORDER BY hk, user_id, post_id LIMIT $1",
};
const REMOVE: Sql = Sql {
    name: "dequeue a deleted post",
    text: "DELETE FROM feed_deleted_posts WHERE hk = $1 AND user_id = $2 AND post_id = $3 AND attempts = $4",
};

/// Queued before the post is deleted, so the post still exists if that failed.
pub(crate) struct DeletedPost {
    pub(crate) author: Id,
    pub(crate) id: Id,
    attempts: i64,
}

impl Storage {
    pub(crate) async fn queue_deleted_post(
        &self,
        author: Id,
        post: Id,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let add = user_op(&ADD, author, [post.to_sql().into()]);
        self.write(Batch::new(hk_user(author), vec![add]), deadline).await.map(drop)
    }

    pub(crate) async fn deleted_posts(&self, max: usize) -> Result<Vec<DeletedPost>, StorageError> {
        let parse =
            |row: &Row| Ok(DeletedPost { author: id_at(row, 1)?, id: id_at(row, 2)?, attempts: row.int(3)? });
        self.merged(&LIST, Vec::new(), max).await?.iter().map(parse).collect()
    }

    /// Leaves a post that was queued again since it was listed.
    pub(crate) async fn dequeue_deleted_post(&self, post: &DeletedPost) -> Result<(), StorageError> {
        let remove = user_op(&REMOVE, post.author, [post.id.to_sql().into(), post.attempts.into()]);
        self.write_background(hk_user(post.author), vec![remove]).await
    }
}
