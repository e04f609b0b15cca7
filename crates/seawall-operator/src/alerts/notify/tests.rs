use http::Response;
use seawall_policy::Wall;
use serde_json::json;

use super::*;
use crate::alerts::webhook::Format;
use crate::alerts::{Alert, Severity, Silence, State};
use crate::tsdb::Labels;

const CONSOLE: &str = "https://10.0.0.1:7000";

fn alert(text: &str) -> Alert {
    Alert {
        name: "Down".into(),
        severity: Severity::Critical,
        state: State::Firing,
        labels: Labels::new([("alertname", "Down"), ("pool", text)]),
        summary: text.into(),
        action: text.into(),
        value: 0.0,
        since: Wall(0),
        starts_at: Wall(0),
    }
}

fn resolved(text: &str) -> Alert {
    Alert { state: State::Resolved, since: Wall(1), ..alert(text) }
}

fn webhook(format: Format) -> Kind {
    Kind::Webhook { format, repeat_interval: Duration::from_secs(180) }
}

#[test]
fn silence_holds_back_an_alert_but_not_the_resolution_of_one_that_was_sent() {
    let silences = [Silence { matchers: [("pool".into(), "shop".into())].into(), ..Silence::default() }];
    // A letter is a minute of firing or of being resolved, in capitals while silenced. `x` is a message.
    for (kind, minutes, expected) in [
        (webhook(Format::Slack), "ffffrrrr", "x--xx---"),
        (webhook(Format::Slack), "FFfr", "--xx"),
        (webhook(Format::Slack), "FRr", "---"),
        (webhook(Format::Slack), "fFFFRFR", "x---x--"),
        (webhook(Format::PagerDuty), "FRr", "-x-"),
        (Kind::Alertmanager { username: None, validity: Duration::ZERO }, "FFR", "---"),
        (Kind::Alertmanager { username: None, validity: Duration::ZERO }, "ffFFfr", "xxx-xx"),
    ] {
        let mut deliveries = Deliveries::default();
        let mut now = Mono::default();
        let mut sent = String::new();
        for letter in minutes.chars() {
            let alerts = [if matches!(letter, 'f' | 'F') { alert("shop") } else { resolved("shop") }];
            let active = &silences[..usize::from(letter.is_uppercase())];
            let alerts = as_seen_by(&kind, &alerts, active, Wall(0));
            let due = deliveries.due(&kind, &alerts, active, now).concat();
            assert!(active.is_empty() || due.iter().all(|alert| alert.state == State::Resolved));

            deliveries.record(&due, now);
            sent.push(if due.is_empty() { '-' } else { 'x' });
            now = Mono::default() + Duration::from_secs(60 * sent.len() as u64);
        }
        assert_eq!(sent, expected, "{minutes}");
    }
}

#[test]
fn chat_text_mentions_nobody_and_forges_no_line_or_link() {
    let alert = Alert { summary: "<!channel> @everyone\n[a](b) &".into(), ..alert("shop") };
    let rest = format!("(pool=shop)\nWhat to do: shop\n{CONSOLE}/console/alerts");

    let slack = chat::slack_body(&[&alert], CONSOLE);
    assert_eq!(
        slack["text"],
        format!("CRITICAL Down: &lt;!channel&gt; @\u{200b}everyone [a](b) &amp; {rest}")
    );

    let content = format!(r"CRITICAL Down: \<!channel> \@everyone \[a\](b) & {rest}");
    assert_eq!(
        chat::discord_body(&[&alert], CONSOLE),
        json!({ "content": content, "allowed_mentions": { "parse": [] } })
    );
}

#[test]
fn long_texts_and_large_groups_stay_within_the_limits() {
    for filler in ["&", "_", "é", "🔥"] {
        let alert = alert(&filler.repeat(5000));
        let group = [&alert; 1000];
        for (text, limit) in [
            (chat::slack_body(&group, CONSOLE)["text"].take(), 4000),
            (chat::discord_body(&group, CONSOLE)["content"].take(), 2000),
        ] {
            let text = text.as_str().unwrap();
            assert!(
                text.len() <= limit && text.starts_with("CRITICAL") && text.contains(" more\n"),
                "{text}"
            );
        }

        let event = pagerduty::body(&alert, "key", CONSOLE);
        assert!(event["payload"]["summary"].as_str().unwrap().len() <= 1024);
    }
}

#[test]
fn pagerduty_gets_one_event_for_each_alert_and_resolves_it_by_its_key() {
    let alerts = [alert("shop"), alert("stock")];
    let count = |format| Deliveries::default().due(&webhook(format), &alerts, &[], Mono::default()).len();
    assert_eq!([Format::PagerDuty, Format::Discord].map(count), [2, 1]);

    let [shop, stock] = alerts.each_ref().map(|alert| pagerduty::body(alert, "key", CONSOLE));
    assert_ne!(shop["dedup_key"], stock["dedup_key"]);
    assert_eq!(shop["payload"]["source"], "shop");
    assert_eq!(
        pagerduty::body(&resolved("shop"), "key", "https://other"),
        json!({ "routing_key": "key", "dedup_key": shop["dedup_key"], "event_action": "resolve" })
    );
}

#[test]
fn pause_doubles_and_follows_retry_after_up_to_a_limit() {
    for (status, retry_after, last, next) in
        [(400_u16, "", 0, 1), (429, "", 4, 8), (500, "", 600, 30), (429, "90", 0, 90), (503, "99999", 0, 600)]
    {
        let response =
            Response::builder().status(status).header("retry-after", retry_after).body(()).unwrap();
        let error = receiver::check_status(&response, Wall(0)).unwrap_err();
        assert_eq!(next_pause(Duration::from_secs(last), &error), Duration::from_secs(next));
    }
}
