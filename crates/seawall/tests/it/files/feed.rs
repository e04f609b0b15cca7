//! Pictures in posts, through the balancer of a whole `seawall up`.

use seawall_testkit::http::Response;
use seawall_testkit::needs;
use serde_json::{Value, json};

use super::{BOMB, MULTIPART, PHOTO, SVG, download, form, has_make, let_an_hour_pass, path_of, stored};
use crate::chat_server::string;
use crate::harness::{Site, eventually, request};

const HOST: &str = "feed.localhost";

fn start(site: &Site) -> crate::harness::UpProcess {
    let up = site.start(&["registry", "balancer", "graph", "feed", "--set", "feed.shed.steps=[{}]"]);
    eventually("the balancer routes to the feed", || {
        request(site.balancer, "GET", "/openapi.json", HOST, &[], b"").status == 200
    });
    up
}

#[test]
fn pictures_are_upright_anonymous_and_end_with_their_post_or_account() {
    needs!(PYTHON);
    let site = Site::temporary();
    let up = start(&site);
    let call = |token: &str, method: &str, path: &str, body: &[u8], headers: &[&str]| -> Response {
        let authorization = format!("Authorization: Bearer {token}");
        request(
            site.balancer,
            method,
            &format!("/api/v1{path}"),
            HOST,
            &[&[&*authorization], headers].concat(),
            body,
        )
    };
    let send = |token: &str, method: &str, path: &str, body: Value| {
        call(token, method, path, body.to_string().as_bytes(), &[])
    };
    let [ada, bob] = ["ada", "bob"].map(|handle| {
        let user = json!({ "handle": handle, "name": handle }).to_string();
        string(&request(site.feed, "POST", "/api/v1/users", HOST, &[], user.as_bytes()).json()["token"])
    });
    let upload = |token: &str| call(token, "POST", "/pictures", PHOTO, &[]).json();
    for (bytes, status) in [(BOMB, 422), (SVG, 422), (b"", 422), (&vec![0; (10 << 20) + 1], 413)] {
        assert_eq!(call(&ada, "POST", "/pictures", bytes, &[]).status, status);
    }
    let (first, unused) = (upload(&ada), upload(&ada));
    let second = call(&ada, "POST", "/pictures", &form(&[], &[("IMG_2.jpg", PHOTO)]), &[MULTIPART]).json();
    assert_eq!(json!([first["width"], first["height"]]), json!([64, 1000]));
    let served = request(site.balancer, "GET", &path_of(&first["url"]), HOST, &[], b"");
    assert!(served.status == 200 && has_make(PHOTO) && !has_make(&served.body));

    let pictures = json!({ "pictures": [{ "id": second["id"], "alt": "a harbour" }, { "id": first["id"] }] });
    assert_eq!(send(&bob, "POST", "/posts", pictures.clone()).status, 400);
    let post = send(&ada, "POST", "/posts", pictures.clone()).json();
    assert_eq!((&post["pictures"][0]["alt"], &post["pictures"][1]), (&json!("a harbour"), &first));
    assert_eq!(send(&ada, "POST", "/posts", pictures).status, 400);

    // Of two concurrent avatars, one stays.
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| assert_eq!(call(&bob, "PUT", "/users/me/avatar", PHOTO, &[]).status, 200));
        }
    });
    let avatar = call(&bob, "GET", "/users/me", b"", &[]).json()["avatar_url"].take();

    drop(up);
    let_an_hour_pass(&site.dir.join("data/feed-0.db"));
    let (_up, directory) = (start(&site), site.dir.join("data/files/feed"));
    eventually("the unused picture is deleted", || stored(&directory).len() == 5);
    assert_eq!(download(site.feed, &avatar).status, 200);
    let status = |picture: &Value| download(site.feed, &picture["thumbnail_url"]).status;
    assert_eq!([&first, &second, &unused].map(status), [200, 200, 404]);

    let path = format!("/posts/{}", string(&post["id"]));
    assert_eq!(send(&ada, "PATCH", &path, json!({ "text": "Look" })).json()["pictures"], post["pictures"]);
    let edited = send(&ada, "PATCH", &path, json!({ "pictures": [{ "id": first["id"] }] })).json();
    assert_eq!((&edited["pictures"], status(&second)), (&json!([first]), 404));
    assert_eq!((call(&ada, "DELETE", &path, b"", &[]).status, status(&first)), (204, 404));

    assert_eq!(
        send(&bob, "POST", "/posts", json!({ "pictures": [{ "id": upload(&bob)["id"] }] })).status,
        201
    );
    assert!(call(&bob, "DELETE", "/users/me", b"", &[]).status < 300);
    eventually("no picture is left", || stored(&directory).is_empty());
}
