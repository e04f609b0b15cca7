//! The feed baseline on PostgreSQL alone. One fully indexed statement returns the newest posts of the
//! followed users with everything a page shows. Counts are stored in the post's row, which is the cheapest
//! design.

use std::net::SocketAddr;

use super::PAGE_SIZE;
use super::dataset::{Dataset, TEXT};
use crate::LabError;
use crate::bench::postgres::{Connection, Param};

const TABLES: &str = "
CREATE TABLE users (id bigint PRIMARY KEY, handle text NOT NULL, name text NOT NULL);
CREATE TABLE follows (follower bigint, followed bigint, PRIMARY KEY (follower, followed));
CREATE TABLE posts (id bigint PRIMARY KEY, author bigint NOT NULL, created bigint NOT NULL, text text NOT NULL,
    likes int NOT NULL DEFAULT 0, comments int NOT NULL DEFAULT 0, shares int NOT NULL DEFAULT 0);
CREATE TABLE likes (person bigint, post bigint, reaction text NOT NULL, PRIMARY KEY (person, post));
CREATE TABLE hides (person bigint, post bigint, PRIMARY KEY (person, post));
CREATE TABLE apart (person bigint, other bigint, PRIMARY KEY (person, other))";

/// Run one by one, outside a transaction.
const AFTER_LOAD: [&str; 3] =
    ["CREATE INDEX posts_by_time ON posts (author, created DESC)", "VACUUM ANALYZE", "CHECKPOINT"];

const HOME: (&str, &str) = (
    "home",
    "SELECT p.id, p.author, u.handle, u.name, p.text, p.created, p.likes, p.comments, p.shares, l.reaction \
     FROM (SELECT p.* FROM follows f CROSS JOIN LATERAL \
         (SELECT * FROM posts WHERE author = f.followed ORDER BY created DESC LIMIT 20) p \
         WHERE f.follower = $1 \
         AND NOT EXISTS (SELECT FROM apart a WHERE a.person = $1 AND a.other = f.followed) \
         AND NOT EXISTS (SELECT FROM hides h WHERE h.person = $1 AND h.post = p.id) \
         ORDER BY p.created DESC LIMIT 20) p \
     JOIN users u ON u.id = p.author LEFT JOIN likes l ON l.person = $1 AND l.post = p.id \
     ORDER BY p.created DESC",
);

pub(super) async fn load(address: SocketAddr, dataset: &Dataset) -> Result<(), LabError> {
    let mut database = Connection::connect_unprepared(address).await?;
    database.simple_query(TABLES).await?;
    database.copy("users", (0..dataset.users).map(|user| format!("{user}\tu{user}\tSomebody\n"))).await?;
    // A user's feed includes their own posts.
    let own = (0..dataset.users).map(|user| (user, user));
    let follows = dataset.follows.iter().copied().chain(own);
    database.copy("follows", follows.map(|(user, other)| format!("{user}\t{other}\n"))).await?;
    let posts = dataset.posts.iter().enumerate();
    let posts = posts.map(|(post, (author, created_at))| format!("{post}\t{author}\t{created_at}\t{TEXT}\n"));
    database.copy("posts (id, author, created, text)", posts).await?;
    for statement in AFTER_LOAD {
        database.simple_query(statement).await?;
    }
    Ok(())
}

pub(super) async fn connect(address: SocketAddr) -> Result<Connection, LabError> {
    Connection::connect(address, &[HOME]).await
}

/// Fetches one page for `user`.
pub(super) async fn home(database: &mut Connection, user: usize) -> Result<(), LabError> {
    database.bind(HOME.0, &[Param::BigInt(user as i64)]);
    database.sync();
    let count = database.round_trip().await?.len();
    if count == PAGE_SIZE {
        return Ok(());
    }
    let (actual, expected) = (format!("{count} posts"), format!("{PAGE_SIZE} posts"));
    Err(LabError::wrong_response("PostgreSQL", "a page", actual, &expected))
}
