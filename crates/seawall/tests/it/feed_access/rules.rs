//! The rule of each route: who may call it, and what it does in the model.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Who {
    /// A wrong token counts as none.
    Anyone,
    /// Anyone, but a wrong token is refused.
    Reader,
    User,
    Moderator,
    Operator,
    /// Only the feed's other processes.
    Peer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Act {
    /// Succeeds, and changes nothing that the model holds.
    Plain,
    /// Is sent without a body, or for something that does not exist, so that only the check of the caller counts.
    Incomplete,
    Home,
    Notifications,
    Timeline,
    /// Needs an account that exists.
    OnUser,
    EditUser,
    DeleteUser,
    Follow,
    Unfollow,
    ApproveFollower,
    RemoveFollower,
    Block,
    Unblock,
    Post,
    /// Needs a post that the caller can read.
    OnPost,
    /// Also needs the post to be in the caller's home feed, which the model does not hold.
    Explain,
    React,
    Hide,
    EditPost,
    DeletePost,
    Share,
    Unshare,
    Comments,
    Comment,
    DeleteComment,
    ReportPost,
    ReportComment,
    /// Also shows what was reported, whoever may read it otherwise.
    Reports,
    RemovePost,
    RemoveComment,
    Suspend,
    /// Has all the caller's posts and comments, and no others.
    Export,
    NewToken,
    LogIn,
    Invite,
}

/// `{NAME=VALUE}` is one case of a route with `{NAME}`.
const RULES: &[(Who, Act, &[&str])] = &[
    (
        Who::Anyone,
        Act::Plain,
        &["GET /openapi.json", "GET /worker.js", "GET /login", "GET /join", "GET /settings", "POST /logout"],
    ),
    (Who::Anyone, Act::Incomplete, &["POST /api/v1/users", "POST /signup", "POST /join"]),
    (Who::Anyone, Act::Incomplete, &["GET /assets/{*path}", "GET /media/{key}/{*name}"]),
    (Who::Anyone, Act::Incomplete, &["GET /login/sso"]),
    // The real links are tried after each step.
    (Who::Anyone, Act::Incomplete, &["GET /invite/{code}", "POST /invite/{code}"]),
    (Who::Anyone, Act::Incomplete, &["GET /reset/{code}", "POST /reset/{code}"]),
    (Who::Anyone, Act::Timeline, &["GET /@{user}"]),
    (Who::Anyone, Act::OnUser, &["GET /@{user}/{action=followers}", "GET /@{user}/{action=follows}"]),
    (Who::Anyone, Act::Comments, &["GET /post/{id}"]),
    (
        Who::Reader,
        Act::OnUser,
        &["GET /api/v1/users/{who}", "GET /api/v1/users/{who}/followers", "GET /api/v1/users/{who}/follows"],
    ),
    (Who::Reader, Act::Timeline, &["GET /api/v1/users/{who}/posts"]),
    (Who::Reader, Act::OnPost, &["GET /api/v1/posts/{id}"]),
    (Who::Reader, Act::Comments, &["GET /api/v1/posts/{id}/comments"]),
    (Who::User, Act::Plain, &["POST /api/v1/login", "GET /api/v1/people", "GET /api/v1/mutes"]),
    (Who::User, Act::Plain, &["GET /", "GET /find", "GET /notifications", "GET /notices"]),
    (Who::User, Act::Plain, &["GET /account", "GET /account/session", "GET /post/{id}/why"]),
    (Who::User, Act::Plain, &["GET /api/v1/events", "GET /events"]),
    (Who::User, Act::Plain, &["DELETE /api/v1/posts/{id}/reaction", "POST /post/{id}/{action=unreact}"]),
    (Who::User, Act::Plain, &["DELETE /api/v1/posts/{id}/hide", "POST /post/{id}/{action=unhide}"]),
    (Who::User, Act::Incomplete, &["POST /api/v1/pictures", "POST /me"]),
    (Who::User, Act::Home, &["GET /api/v1/home"]),
    (Who::User, Act::Notifications, &["GET /api/v1/notifications", "GET /api/v1/notices"]),
    (Who::User, Act::EditUser, &["PATCH /api/v1/users/{who}"]),
    (Who::User, Act::DeleteUser, &["DELETE /api/v1/users/{who}"]),
    (Who::User, Act::Follow, &["PUT /api/v1/users/{who}/follow", "POST /@{user}/{action=follow}"]),
    (Who::User, Act::Unfollow, &["DELETE /api/v1/users/{who}/follow", "POST /@{user}/{action=unfollow}"]),
    (Who::User, Act::OnUser, &["PUT /api/v1/users/{who}/mute", "POST /@{user}/{action=mute}"]),
    (Who::User, Act::OnUser, &["DELETE /api/v1/users/{who}/mute", "POST /@{user}/{action=unmute}"]),
    (Who::User, Act::Block, &["PUT /api/v1/users/{who}/block", "POST /@{user}/{action=block}"]),
    (Who::User, Act::Unblock, &["DELETE /api/v1/users/{who}/block", "POST /@{user}/{action=unblock}"]),
    (Who::User, Act::Post, &["POST /api/v1/posts", "POST /post"]),
    (Who::User, Act::Explain, &["GET /api/v1/posts/{id}/why"]),
    (Who::User, Act::React, &["PUT /api/v1/posts/{id}/reaction", "POST /post/{id}/{action=react}"]),
    (Who::User, Act::Hide, &["PUT /api/v1/posts/{id}/hide", "POST /post/{id}/{action=hide}"]),
    (Who::User, Act::EditPost, &["PATCH /api/v1/posts/{id}", "POST /post/{id}/{action=edit}"]),
    (Who::User, Act::EditPost, &["GET /post/{id}/{action=edit}", "GET /post/{id}/{action=delete}"]),
    (Who::User, Act::DeletePost, &["DELETE /api/v1/posts/{id}", "POST /post/{id}/{action=delete}"]),
    (Who::User, Act::Share, &["PUT /api/v1/posts/{id}/share", "POST /post/{id}/{action=share}"]),
    (Who::User, Act::Unshare, &["DELETE /api/v1/posts/{id}/share", "POST /post/{id}/{action=unshare}"]),
    (Who::User, Act::Comment, &["POST /api/v1/posts/{id}/comments", "POST /post/{id}/{action=comment}"]),
    (
        Who::User,
        Act::DeleteComment,
        &["DELETE /api/v1/posts/{id}/comments/{comment}", "POST /post/{id}/{action=uncomment}"],
    ),
    (Who::User, Act::Plain, &["GET /api/v1/blocks", "GET /@{user=me}/{action=blocks}"]),
    (Who::User, Act::Plain, &["GET /api/v1/hidden", "GET /@{user=me}/{action=hidden}"]),
    (Who::User, Act::Plain, &["GET /me/export", "GET /me/delete", "DELETE /api/v1/users/me/avatar"]),
    (Who::User, Act::Incomplete, &["PUT /api/v1/users/me/avatar", "POST /me/avatar", "POST /me/delete"]),
    (Who::User, Act::Export, &["POST /api/v1/users/me/export", "POST /me/export"]),
    (Who::User, Act::NewToken, &["POST /api/v1/users/me/token"]),
    (Who::User, Act::LogIn, &["POST /login"]),
    (Who::User, Act::Invite, &["POST /account"]),
    (
        Who::Operator,
        Act::Plain,
        &[
            "GET /-/degradation",
            "GET /-/ownership",
            "GET /api/v1/operator/ladder",
            "GET /api/v1/operator/warming",
            "GET /api/v1/operator/models",
            "GET /api/v1/operator/users",
            "GET /api/v1/operator/deletions",
            "POST /api/v1/operator/invites",
            "DELETE /api/v1/operator/cache",
        ],
    ),
    (
        Who::Operator,
        Act::Incomplete,
        &[
            "PUT /-/degradation",
            "PUT /api/v1/operator/ladder",
            "POST /api/v1/operator/models",
            "PUT /api/v1/operator/models/in-use",
            "POST /api/v1/operator/users",
            "GET /api/v1/operator/deletions/{who}",
            "DELETE /api/v1/operator/users/{who}",
            "POST /api/v1/operator/users/{who}/password-reset",
            "POST /api/v1/operator/users/{who}/deactivate",
            "POST /api/v1/operator/users/{who}/reactivate",
        ],
    ),
    (Who::User, Act::Plain, &["GET /api/v1/follow-requests"]),
    (Who::User, Act::ApproveFollower, &["PUT /api/v1/followers/{who}", "POST /@{user}/{action=approve}"]),
    (Who::User, Act::RemoveFollower, &["DELETE /api/v1/followers/{who}", "POST /@{user}/{action=remove}"]),
    (Who::User, Act::OnUser, &["POST /api/v1/users/{who}/report"]),
    (Who::User, Act::ReportPost, &["POST /api/v1/posts/{id}/report", "POST /report"]),
    (Who::User, Act::ReportComment, &["POST /api/v1/posts/{id}/comments/{comment}/report"]),
    (Who::User, Act::Incomplete, &["GET /report"]),
    (Who::Moderator, Act::Plain, &["GET /api/v1/moderation/suspensions"]),
    (Who::Moderator, Act::Reports, &["GET /api/v1/moderation/reports", "GET /moderation"]),
    (Who::Moderator, Act::RemovePost, &["DELETE /api/v1/moderation/posts/{id}"]),
    (Who::Moderator, Act::RemoveComment, &["DELETE /api/v1/moderation/posts/{id}/comments/{comment}"]),
    (Who::Moderator, Act::OnUser, &["DELETE /api/v1/moderation/users/{who}/avatar"]),
    (Who::Moderator, Act::Suspend, &["PUT /api/v1/moderation/suspensions/{who}"]),
    (
        Who::Moderator,
        Act::Incomplete,
        &[
            "DELETE /api/v1/moderation/suspensions/{who}",
            "POST /api/v1/moderation/reports/{report}/dismiss",
            "GET /moderation/{action}",
            "POST /moderation/{action}",
        ],
    ),
    (Who::Operator, Act::Plain, &["GET /api/v1/operator/suspensions", "GET /api/v1/operator/moderators"]),
    (Who::Operator, Act::Reports, &["GET /api/v1/operator/reports"]),
    (Who::Operator, Act::RemovePost, &["DELETE /api/v1/operator/posts/{id}"]),
    (Who::Operator, Act::RemoveComment, &["DELETE /api/v1/operator/posts/{id}/comments/{comment}"]),
    (Who::Operator, Act::OnUser, &["DELETE /api/v1/operator/users/{who}/avatar"]),
    (Who::Operator, Act::Suspend, &["PUT /api/v1/operator/suspensions/{who}"]),
    (
        Who::Operator,
        Act::Incomplete,
        &[
            "DELETE /api/v1/operator/suspensions/{who}",
            "POST /api/v1/operator/reports/{report}/dismiss",
            "PUT /api/v1/operator/moderators/{who}",
            "DELETE /api/v1/operator/moderators/{who}",
        ],
    ),
    (Who::Peer, Act::Incomplete, &["POST /-/owner/update", "POST /-/owner/broadcast", "POST /-/owner/pages"]),
];

#[derive(Debug, Clone, Copy)]
pub(super) struct Rule {
    pub(super) who: Who,
    pub(super) act: Act,
    pub(super) route: &'static str,
}

pub(super) fn rules() -> impl Iterator<Item = Rule> {
    RULES.iter().flat_map(|&(who, act, routes)| routes.iter().map(move |&route| Rule { who, act, route }))
}
