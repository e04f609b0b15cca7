//! The route table: each endpoint's handler and its OpenAPI description.

use std::borrow::Cow;
use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use seawall_net::degradation::LadderReport;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::openapi::{Document, JSON, Operation};
use seawall_net::routes::Routes;
use utoipa::openapi::{Array, ObjectBuilder, Ref, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

use super::accounts::{self, AccountLink};
use super::home::{self, HomeParams};
use super::operator::PinRequest;
use super::{
    Api, ModelInfo, NewComment, NewModel, NewPost, NewUser, PageParams, ProfileUpdate, ReactRequest,
    SignUpResponse, Token, TokenOptions, UseModel, deletions, events, operator, posts, users,
};
use crate::id::Id;
use crate::model::{
    Account, Author, Comment, Deletion, Explanation, FeedPage, Item, Notification, Timeline, User,
};

/// Security of a public read: a token is optional.
const PUBLIC: &[&str] = &["", "token"];
/// Security of an operator endpoint.
pub(super) const OPERATOR: &[&str] = &["", "exposure"];

/// Builds the API router, without fallbacks. `sign_ups` limits sign-ups per address.
pub(crate) fn router(sign_ups: RateLimitLayer) -> Router<Arc<Api>> {
    routes(users::sign_up.layer(sign_ups)).router()
}

/// All routes, including `/openapi.json`. `sign_up` is passed in so that the caller can rate-limit it.
pub(super) fn routes<T: 'static>(sign_up: impl Handler<T, Arc<Api>>) -> Routes<Arc<Api>> {
    let document = Document::new("Seawall feed", "Posts, follows and a ranked home feed.")
        .bearer("token", "A user's token, from `POST /api/v1/users`.")
        .bearer(
            "exposure",
            "A token with the scope `feed:admin`. On a server without tokens, local callers need none.",
        )
        .path_parameter("who", "A handle, a user id, or `me` for the caller.", String::schema())
        .path_parameter("id", "The post's id.", Id::schema())
        .path_parameter("report", "The report's id.", Id::schema())
        .path_parameter("comment", "The comment's id.", Id::schema());
    let mut routes = Routes::default();
    let op = Operation::new("post", "/api/v1/users", "signUp", "Sign up").security(&[]).body::<NewUser>();
    routes.add(op.idempotent().returns::<SignUpResponse>(201, "The new user.").replayable(), sign_up);
    add_users(&mut routes);
    super::people::add_routes(&mut routes);
    super::own_data::add_routes(&mut routes);
    super::followers::add_routes(&mut routes);
    super::moderation::add_routes(&mut routes);
    add_posts(&mut routes);
    add_post_actions(&mut routes);
    add_notifications(&mut routes);
    add_operator(&mut routes);
    add_deletions(&mut routes);
    add_accounts(&mut routes);
    routes.with_document(document, "getOpenApi")
}

fn add_users(routes: &mut Routes<Arc<Api>>) {
    let op = Operation::new("post", "/api/v1/login", "login", "Identify the caller and warm their feed");
    routes.add(op.returns::<User>(200, "The caller's profile."), users::login);

    let path = "/api/v1/users/{who}";
    let op = Operation::new("get", path, "getUser", "Read a profile").security(PUBLIC);
    routes.add(op.returns::<User>(200, "The profile, as the caller sees it."), users::show);

    let op = Operation::new("patch", path, "describe", "Update the caller's own profile");
    routes.add(op.body::<ProfileUpdate>().returns::<User>(200, "The new profile."), users::update_profile);

    let op = Operation::new("post", "/api/v1/users/me/token", "addToken", "Issue another token")
        .optional_body::<TokenOptions>();
    routes.add(op.returns::<Token>(201, "The token. It is shown only once."), users::issue_token);

    let op =
        Operation::new("get", "/api/v1/users/{who}/posts", "getPostsOf", "List a user's posts and shares");
    routes.add(with_etag(page::<Item>(op.security(PUBLIC))), posts::timeline);

    let op =
        Operation::new("get", "/api/v1/users/{who}/followers", "getFollowers", "List a user's followers");
    routes.add(page::<Author>(op.security(PUBLIC)), users::followers);

    let op = Operation::new("get", "/api/v1/users/{who}/follows", "getFollows", "List the users they follow");
    routes.add(page::<Author>(op.security(PUBLIC)), users::follows);

    let path = "/api/v1/users/{who}/follow";
    routes.add(
        action("put", path, "follow", "Follow a user, or ask a locked account").idempotent(),
        users::follow,
    );
    routes.add(action("delete", path, "unfollow", "Unfollow a user"), users::unfollow);

    let path = "/api/v1/users/{who}/block";
    let effect = "The two users stop following each other and no longer see each other's posts.";
    routes.add(action("put", path, "block", "Block a user").description(effect), users::block);
    routes.add(action("delete", path, "unblock", "Remove the caller's block of a user"), users::unblock);

    let path = "/api/v1/users/{who}/mute";
    let effect = "Their posts and shares leave the caller's home feed, and their notifications are left out.";
    routes.add(action("put", path, "mute", "Mute a user").description(effect), users::mute);
    routes.add(action("delete", path, "unmute", "Unmute a user"), users::unmute);
}

fn add_posts(routes: &mut Routes<Arc<Api>>) {
    let op = Operation::new("get", home::PATH, "getHome", "Read the caller's home feed")
        .query::<HomeParams>()
        .returns::<FeedPage>(200, "A page, even while degraded; `notice` then explains what is missing.");
    routes.add(with_etag(op), home::home);

    let op = Operation::new("post", "/api/v1/posts", "addPost", "Create a post").body::<NewPost>();
    routes
        .add(op.idempotent().returns::<Item>(201, "The post, stored and queued for delivery."), posts::post);

    let picture =
        ObjectBuilder::new().schema_type(Type::String).content_media_type("application/octet-stream");
    let op = Operation::new(
        "post",
        crate::pictures::UPLOAD_PATH,
        "addPicture",
        "Upload a picture for a post",
    )
    .description(
        "A JPEG, PNG, GIF or WebP file, as the body or in a form. Unless a post uses it, it lasts an hour.",
    )
    .body_as("application/octet-stream", picture.into());
    routes.add(
        op.returns::<crate::model::Picture>(201, "The picture, upright and without metadata."),
        super::pictures::upload,
    );

    let path = "/api/v1/posts/{id}";
    let op = Operation::new("get", path, "getPost", "Read a post").security(PUBLIC);
    routes.add(with_etag(op.returns::<Item>(200, "The post, as the caller sees it.")), posts::show);

    let op = Operation::new("patch", path, "editPost", "Edit the caller's post").description(
        "Replaces the whole content: omitting `url` removes the link. Omitting `pictures` keeps them.",
    );
    routes.add(op.body::<NewPost>().returns::<Item>(200, "The edited post."), posts::edit);
    routes.add(action("delete", path, "deletePost", "Delete the caller's post"), posts::delete);

    let op = Operation::new("get", "/api/v1/posts/{id}/why", "getWhy", "Explain a post's rank in the feed");
    routes.add(op.returns::<Explanation>(200, "The reasons."), posts::explain);
}

fn add_post_actions(routes: &mut Routes<Arc<Api>>) {
    let path = "/api/v1/posts/{id}/reaction";
    let op = action("put", path, "react", "Set the caller's reaction to a post");
    routes.add(op.idempotent().body::<ReactRequest>(), posts::react);
    routes.add(action("delete", path, "unreact", "Remove the caller's reaction"), posts::unreact);

    let path = "/api/v1/posts/{id}/share";
    routes.add(action("put", path, "share", "Share a post with followers").idempotent(), posts::share);
    routes.add(action("delete", path, "unshare", "Withdraw a share"), posts::unshare);

    let path = "/api/v1/posts/{id}/hide";
    routes.add(action("put", path, "hide", "Hide a post, and rank its author's others lower"), posts::hide);
    routes.add(action("delete", path, "unhide", "Unhide a post"), posts::unhide);

    let path = "/api/v1/posts/{id}/comments";
    let op = Operation::new("get", path, "getComments", "List a post's comments");
    routes.add(page::<Comment>(op.security(PUBLIC)), posts::comments);

    let op = Operation::new("post", path, "addComment", "Comment on a post").body::<NewComment>();
    routes.add(op.idempotent().returns::<Comment>(201, "The comment."), posts::comment);

    let op = action("delete", "/api/v1/posts/{id}/comments/{comment}", "deleteComment", "Delete a comment");
    routes.add(op.description("Allowed for its author and for the post's author."), posts::delete_comment);
}

fn add_notifications(routes: &mut Routes<Arc<Api>>) {
    for (path, id, summary) in [
        ("/api/v1/notifications", "getNotifications", "List the caller's notifications"),
        ("/api/v1/notices", "getNotices", "Alias of /api/v1/notifications"),
    ] {
        routes.add(page::<Notification>(Operation::new("get", path, id, summary)), users::notifications);
    }

    let event_id = ObjectBuilder::new().schema_type(Type::String).pattern(Some("^[0-9]+-[0-9]+$"));
    let stream = "Server-sent events: `here` when the stream has started; `posts` with `{\"new\": N}`, the \
                  number of posts since then; `notice` with a Notification.";
    let op = Operation::new("get", "/api/v1/events", "getEvents", "Stream new posts and notifications")
        .header("Last-Event-ID", "Resume after this event.", event_id);
    routes.add(op.returns_as(200, stream, "text/event-stream", String::schema()), events::events);
}

fn add_operator(routes: &mut Routes<Arc<Api>>) {
    let new = |method, path, id, summary| Operation::new(method, path, id, summary).security(OPERATOR);

    let path = "/api/v1/operator/ladder";
    let op = new("get", path, "getLadder", "Read the degradation level and its cause");
    routes.add(op.returns::<LadderReport>(200, "The state."), operator::degradation);

    let op = new("put", path, "pinLadder", "Pin or unpin the degradation level")
        .description("Applies to all processes, until the last one exits. `PUT /-/degradation` does the same on every system.");
    routes.add(op.body::<PinRequest>().returns::<LadderReport>(200, "The new state."), operator::pin);

    let op = new("delete", "/api/v1/operator/cache", "clearCache", "Clear the feed cache");
    routes.add(op.returns_empty(204, "Cleared. Feeds are rebuilt on demand."), operator::clear_cache);

    let mut op =
        new("get", "/api/v1/operator/warming", "getWarming", "Report on this process's cache warming");
    let reports = Array::new(op.register::<crate::warming::WarmingReport>()).into();
    routes.add(op.returns_as(200, "One entry for each kind.", JSON, reports), super::warming::report);

    let path = "/api/v1/operator/models";
    let mut op = new("get", path, "getModels", "List the ranking models, newest first");
    let models = Array::new(op.register::<ModelInfo>()).into();
    routes.add(op.returns_as(200, "The built-in model is last.", JSON, models), operator::models);

    let op = new("post", path, "addModel", "Store and activate a model")
        .description("Refused unless it beat chronological order on held-out data.");
    routes.add(op.body::<NewModel>().returns::<UseModel>(201, "Its version."), operator::add_model);

    let op = new("put", "/api/v1/operator/models/in-use", "useModel", "Activate a stored model");
    routes.add(op.body::<UseModel>().returns::<UseModel>(200, "The active version."), operator::use_model);
}

fn add_deletions(routes: &mut Routes<Arc<Api>>) {
    let operator = |method, path, id, summary| Operation::new(method, path, id, summary).security(OPERATOR);
    let accepted = "Its tokens are revoked and its profile is gone. The rest is erased in the background.";

    let op = Operation::new("delete", "/api/v1/users/{who}", "deleteUser", "Delete the caller's own account");
    routes.add(op.returns::<Deletion>(202, accepted), deletions::delete_own);

    let op = operator("delete", "/api/v1/operator/users/{who}", "deleteAnyUser", "Delete an account");
    routes.add(op.returns::<Deletion>(202, accepted), deletions::delete_any);

    let op = operator("get", "/api/v1/operator/deletions", "getDeletions", "List deleted accounts");
    routes
        .add(op.query::<PageParams>().returns::<Timeline<Deletion>>(200, "A page, by id."), deletions::list);

    let op = operator("get", "/api/v1/operator/deletions/{who}", "getDeletion", "Read an erasure's progress");
    routes.add(op.returns::<Deletion>(200, "The deletion."), deletions::show);
}

fn add_accounts(routes: &mut Routes<Arc<Api>>) {
    let operator = |path, id, summary| Operation::new("post", path, id, summary).security(OPERATOR);

    let op =
        Operation::new("get", "/api/v1/operator/users", "getAccounts", "List accounts").security(OPERATOR);
    routes.add(op.query::<PageParams>().returns::<Timeline<Account>>(200, "A page, by id."), accounts::list);

    let op = operator("/api/v1/operator/users/{who}/deactivate", "deactivateUser", "Deactivate an account");
    routes.add(
        op.returns_empty(204, "All its credentials have ended. What it wrote stays."),
        accounts::deactivate,
    );

    let op = operator("/api/v1/operator/users/{who}/reactivate", "reactivateUser", "Reactivate an account");
    routes.add(
        op.returns_empty(204, "Its password works again. Its tokens stay revoked."),
        accounts::reactivate,
    );

    let op = operator("/api/v1/operator/users", "addUser", "Create a user, even if sign-up is not open");
    routes.add(op.body::<NewUser>().returns::<SignUpResponse>(201, "The new user."), users::create);

    let op =
        operator("/api/v1/operator/invites", "addInvite", "Create a link with which one person signs up");
    routes.add(op.returns::<AccountLink>(201, "The link."), accounts::invite);

    let path = "/api/v1/operator/users/{who}/password-reset";
    let op = operator(path, "resetPassword", "Create a link with which a user chooses a new password");
    routes.add(op.returns::<AccountLink>(201, "The link. It replaces any earlier one."), accounts::reset);
}

/// An operation that responds with 204.
pub(super) fn action(method: &'static str, path: &'static str, id: &str, summary: &str) -> Operation {
    Operation::new(method, path, id, summary).returns_empty(204, "Done.")
}

/// Adds the parameters and the response of a paged list.
pub(super) fn page<T: ToSchema>(op: Operation) -> Operation {
    op.query::<PageParams>().returns::<Timeline<T>>(200, "A page, newest first.")
}

/// Adds conditional requests. Call it after the responses are added.
fn with_etag(op: Operation) -> Operation {
    op.header("If-None-Match", "The ETag of the caller's copy.", String::schema())
        .returns_empty(304, "Not modified.")
        .response_header("ETag", "Changes whenever the body does.")
        .response_header("Cache-Control", "`private, no-cache`: revalidate on every use.")
}

// Not derived: utoipa would give every instantiation the same name, and copy the item's schema into it.
impl<T: ToSchema> PartialSchema for Timeline<T> {
    fn schema() -> RefOr<Schema> {
        let next = "Cursor to send as `after` for the next page. Omitted on the last page.";
        ObjectBuilder::new()
            .property("items", Array::new(Ref::from_schema_name(T::name())))
            .required("items")
            .property("next", ObjectBuilder::new().schema_type(Type::String).description(Some(next)))
            .into()
    }
}

impl<T: ToSchema> ToSchema for Timeline<T> {
    fn name() -> Cow<'static, str> {
        if T::name() == Author::name() { "People".into() } else { T::name() + "s" }
    }

    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        schemas.push((T::name().into_owned(), T::schema()));
        T::schemas(schemas);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_match_openapi_description() {
        let routes = routes(users::sign_up);
        assert_eq!(routes.mismatches(routes.document()), [] as [&str; 0]);
    }

    /// A new POST or PATCH belongs in the descriptor if it is safe to repeat with a key, and otherwise here.
    #[test]
    fn descriptor_lists_the_repeatable_routes() {
        let routes = routes(users::sign_up);
        let unrepeatable = [
            "/api/v1/operator/invites",
            "/api/v1/operator/models",
            "/api/v1/operator/reports/{report}/dismiss",
            "/api/v1/operator/users/{who}/deactivate",
            "/api/v1/operator/users/{who}/password-reset",
            "/api/v1/operator/users/{who}/reactivate",
            "/api/v1/pictures",
            "/api/v1/posts/{id}/comments/{comment}/report",
            "/api/v1/posts/{id}/report",
            "/api/v1/users/me/token",
            "/api/v1/users/{who}/report",
        ];
        assert_eq!(seawall_net::systems::FEED.unrepeatable_routes(routes.document()), unrepeatable);
    }
}
