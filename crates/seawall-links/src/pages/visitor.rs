//! The pages that a visitor gets instead of a redirect. Their text depends on the error's code alone, so it cannot
//! reveal anything about the target.

use askama::Template;
use seawall_net::exchange::InlineResponse;
use seawall_net::page;
use seawall_net::problem::Problem;

#[derive(Template)]
#[template(path = "visitor.html")]
struct Notice {
    title: &'static str,
    text: &'static str,
    asks_password: bool,
    error: Option<&'static str>,
}

/// Sets the body and its headers for a browser. The caller has set the status and `Cache-Control`.
pub(crate) fn write_page(problem: &Problem, out: &mut InlineResponse) {
    const ASK_SENDER: &str = "If you still need it, ask the person who shared it for a new one.";
    let asks_password = matches!(problem.code, "password_required" | "wrong_password");
    let (title, text) = match (problem.code, problem.status.as_u16()) {
        _ if asks_password => ("This link is protected", "Enter the password that you were given with it."),
        ("link_deleted", _) => ("This link was deleted", ASK_SENDER),
        ("link_expired", _) => ("This link has expired", ASK_SENDER),
        ("link_disabled", _) => {
            ("This link is disabled", "Its owner has turned it off. It may work again later.")
        }
        ("link_not_active", _) => ("This link is not active yet", "Keep it, and try again later."),
        ("link_held", _) => {
            ("This link is being reviewed", "It will work if it is found to be safe. Try again later.")
        }
        ("link_blocked", _) => (
            "This link was blocked",
            "It may lead to a harmful site. Be careful with the message that it came in.",
        ),
        (_, 404) => ("Link not found", "Check the address for typing mistakes. Upper and lower case matter."),
        (_, 429) => ("Too many attempts", "Wait a little, and then try again."),
        (_, 500..) => {
            ("Temporarily unavailable", "We cannot open this link right now. Try again in a moment.")
        }
        _ => ("This request did not work", "Open the link again, exactly as you received it."),
    };
    let error = (problem.code == "wrong_password").then_some("The password is wrong. Try again.");
    page::write_bare(title, &Notice { title, text, asks_password, error }, out);
}
