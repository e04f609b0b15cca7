//! discord.py behind the balancer, while the hosts of its gateways fall silent. TLS and tokens are on.

use std::fs;

use seawall_testkit::hosts::{Host, Postgres, rig};
use seawall_testkit::needs;
use serde_json::{Value, json};

use crate::chat_server::string;
use crate::harness::{CHAT_NO_SHEDDING, binary, eventually, stdout_of};

const PUBLIC: &str = "chat.seawall.test:8443";

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn discord_py_resumes_on_another_host_after_a_freeze_and_a_power_loss() {
    needs!(CURL, DISCORD_PY, HOSTS, POSTGRES);
    let (network, [edge, db, a, b]) = &rig(["edge", "db", "a", "b"]);
    network.add_name("chat.seawall.test", edge).unwrap();
    let (postgres, dir) = (Postgres::create(db, &[]).unwrap(), edge.dir().join("cluster"));
    let file = |name: &str| dir.join(name).to_str().unwrap().to_owned();
    let cluster =
        |args: &[&str]| stdout_of(&edge.command(binary()).arg("cluster").args(args).output().unwrap());
    cluster(&["init", "--domain", "seawall.test", "--postgres", &postgres.url(), "--out", &file(""), "edge"]);
    for name in ["a", "b"] {
        cluster(&["add", "--offline", "--dir", &file(""), name]);
    }
    let up = |host: &Host, args: &[&str]| {
        let (config, data) = (file(&format!("{}/seawall.toml", host.name())), host.dir().join("data"));
        let own = [
            "up",
            "--config",
            &config,
            "--data",
            data.to_str().unwrap(),
            "--set",
            "discovery.registry=['edge:8500']",
        ];
        host.start("seawall", binary(), &[&own, args].concat()).unwrap()
    };
    let _processes =
        [up(edge, &["registry", "balancer"]), up(a, &CHAT_NO_SHEDDING), up(b, &CHAT_NO_SHEDDING)];

    let admin = format!("Bearer {}", fs::read_to_string(file("admin.token")).unwrap().trim());
    let curl = |args: &[&str], url: &str| {
        let mut curl = edge.command("curl");
        curl.args(["-s", "--fail", "--noproxy", "*", "--max-time", "15", "--cacert", &file("ca.pem")]);
        curl.args(args).arg(format!("https://{url}")).output().unwrap().stdout
    };
    let call = |authorization: &str, url: &str, body: Option<Value>| -> Option<Value> {
        let (header, body) =
            (format!("authorization: {authorization}"), body.map(|body| format!("-d{body}")));
        let mut args = vec!["-H", header.as_str(), "-H", "content-type: application/json"];
        args.extend(body.as_deref());
        serde_json::from_slice(&curl(&args, url)).ok()
    };
    let wait_until_both_own_ranges = || {
        eventually("both hosts own ranges", || {
            [a, b].iter().all(|host| {
                let report =
                    call(&admin, &format!("{}:7020/-/ownership", host.name()), None).unwrap_or_default();
                report["is_settled"] == true
                    && [0, 1].iter().all(|n| report["members"][n]["ranges"][0].is_u64())
            }) && call(&admin, &format!("{PUBLIC}/api/v10/gateway"), None).is_some()
        });
    };
    wait_until_both_own_ranges();
    let bot =
        call(&admin, "a:7020/api/admin/users", Some(json!({"username": "listener", "bot": true}))).unwrap();
    let guild = json!({"name": "guild", "owner_id": bot["user"]["id"]});
    let guild = call(&admin, "a:7020/api/admin/guilds", Some(guild)).unwrap();
    let (channel, guild) = (string(&guild["system_channel_id"]), string(&guild["id"]));
    let token = string(&bot["token"]);
    let ada = call(&admin, "a:7020/api/admin/users", Some(json!({"username": "ada"}))).unwrap();
    let member = format!("a:7020/api/admin/guilds/{guild}/members/{}", string(&ada["user"]["id"]));
    curl(&["-XPUT", "-H", &format!("authorization: {admin}")], &member);
    let cookies = file("cookies");
    let login = || {
        let session = curl(&["-b", &cookies], &format!("{PUBLIC}/account/session"));
        serde_json::from_slice::<Value>(&session).ok().map(|session| string(&session["token"]))
    };
    let as_ada = |path: &str, body| call(&login()?, &format!("{PUBLIC}/api/v10/{path}"), body);

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/discord_py_listener.py");
    let path = format!("PYTHONPATH={}", needs::DISCORD_PY.dir().display());
    let environment = [&path, &format!("SSL_CERT_FILE={}", file("ca.pem")), "PYTHONDONTWRITEBYTECODE=1"];
    let _listener = edge
        .start("listener", "env", &[&environment[..], &["python3", script, PUBLIC, &token]].concat())
        .unwrap();
    let printed = || fs::read_to_string(edge.dir().join("listener.stdout")).unwrap();
    eventually("discord.py is ready", || printed().starts_with("ready"));

    let mut sent = Vec::new();
    let mut send_three = || {
        for _ in 0..3 {
            let text = format!("message {}", sent.len());
            let message = json!({"content": text, "nonce": text, "enforce_nonce": true});
            let url = format!("{PUBLIC}/api/v10/channels/{channel}/messages");
            eventually("the message is acknowledged", || {
                call(&format!("Bot {token}"), &url, Some(message.clone())).is_some()
            });
            sent.push(text);
        }
        eventually("the messages arrive", || printed().contains(sent.last().unwrap()));
    };
    let has_session = |host: &Host| {
        let sessions = call(&admin, &format!("{}:7020/api/admin/sessions", host.name()), None).unwrap();
        sessions.to_string().contains(&string(&bot["user"]["id"]))
    };
    send_three();
    let (first, second) = if has_session(a) { (a, b) } else { (b, a) };
    first.pause().unwrap();
    send_three();
    // Ada logs in and reads the channel on the host that later loses power.
    eventually("Ada is logged in", || {
        curl(&["-c", &cookies, &format!("-dtoken={}", string(&ada["token"]))], &format!("{PUBLIC}/login"));
        login().is_some()
    });
    let mut read = Value::Null;
    eventually("the ack is stored", || {
        let messages = format!("channels/{channel}/messages");
        read = as_ada(&messages, None).unwrap_or_default()[0]["id"].clone();
        read.as_str().and_then(|id| as_ada(&format!("{messages}/{id}/ack"), Some(json!({})))).is_some()
    });
    first.resume().unwrap();
    wait_until_both_own_ranges();
    send_three();
    assert!(has_session(second));
    second.power_off().unwrap();
    send_three();
    eventually("the other host has her login, her read position and all messages in its index", || {
        let get = |path: String| as_ada(&path, None).unwrap_or_default();
        get(format!("users/@me/guilds/{guild}/read-states"))[0]["last_message_id"] == read
            && get(format!("guilds/{guild}/messages/search?content=message"))["total_results"] == sent.len()
    });

    let printed = printed();
    assert_eq!(Vec::from_iter(printed.lines().skip(1).filter(|line| *line != "resumed")), sent, "{printed}");
}
