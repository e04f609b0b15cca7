use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use object_store::StaticCredentialProvider;
use object_store::aws::{AwsCredential, AwsCredentialProvider};

use super::*;

/// A service and its source of credentials. Times are in hours.
#[derive(Debug, Default)]
struct Service {
    hour: AtomicU64,
    /// How far `Date` is ahead of the time by which signatures are checked.
    date_error: AtomicU64,
    issued_token: AtomicU64,
    valid_token: AtomicU64,
    requests: AtomicU64,
}

fn wall_at(hour: u64) -> Wall {
    Wall(hour as i64 * 3_600_000)
}

impl Clock for Service {
    fn now(&self) -> Mono {
        Mono(self.hour.load(Relaxed) * 3_600_000_000_000)
    }

    fn wall(&self) -> Wall {
        Wall(0)
    }
}

#[derive(Debug)]
struct Endpoint(Arc<Service>);

#[async_trait::async_trait]
impl HttpService for Endpoint {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.0.requests.fetch_add(1, Relaxed);
        let hour = self.0.hour.load(Relaxed);
        let (status, code) = if header(&request, SIGNED_AT) != timestamp(wall_at(hour)) {
            (StatusCode::FORBIDDEN, "RequestTimeTooSkewed")
        } else if header(&request, TOKEN).parse::<u64>().unwrap() != self.0.valid_token.load(Relaxed) {
            (StatusCode::BAD_REQUEST, "ExpiredToken")
        } else {
            (StatusCode::OK, "")
        };

        let date = UNIX_EPOCH + Duration::from_secs((hour + self.0.date_error.load(Relaxed)) * 3600);
        let head = http::Response::builder().status(status).header(DATE, httpdate::fmt_http_date(date));
        Ok(head.body(format!("<Code>{code}</Code>").into()).unwrap())
    }
}

struct Fixture {
    service: Arc<Service>,
    client: SkewCorrection,
}

impl Fixture {
    fn at(hour: u64) -> Fixture {
        let service = Arc::new(Service { hour: AtomicU64::new(hour), ..Service::default() });
        let source = service.clone();
        let open = move || -> object_store::Result<AwsCredentialProvider> {
            let token = Some(source.issued_token.load(Relaxed).to_string());
            let credential = AwsCredential { key_id: "id".into(), secret_key: "secret".into(), token };
            Ok(Arc::new(StaticCredentialProvider::new(credential)))
        };

        let credentials = Arc::new(Credentials::new(open).unwrap());
        let endpoint = HttpClient::new(Endpoint(service.clone()));
        let client = SkewCorrection::new(endpoint, credentials, "region".to_owned(), service.clone());
        Fixture { service, client }
    }

    /// The status of a call while the host's clock shows `hour`, and how many requests it took.
    async fn call(&self, hour: u64) -> (u16, u64) {
        let mut request = HttpRequest::new(String::new().into());
        self.client.sign(&mut request, &timestamp(wall_at(hour))).await.unwrap();
        let response = self.client.call(request).await.unwrap();
        (response.status().as_u16(), self.service.requests.swap(0, Relaxed))
    }
}

#[tokio::test]
async fn only_the_first_request_with_a_wrong_clock_is_repeated() {
    let s3 = Fixture::at(50);
    for (service, host, requests) in
        [(50, 50, 1), (50, 74, 2), (51, 75, 1), (51, 27, 1), (52, 52, 1), (52, 28, 2)]
    {
        s3.service.hour.store(service, Relaxed);
        assert_eq!(s3.call(host).await, (200, requests), "{host} at {service}");
    }
}

#[tokio::test]
async fn wrong_date_is_tried_once_and_forgotten() {
    let s3 = Fixture::at(50);
    s3.service.date_error.store(3, Relaxed);
    assert_eq!(s3.call(74).await, (403, 2));
    assert_eq!(s3.call(50).await, (200, 1));
}

#[tokio::test]
async fn expired_credentials_are_replaced_if_there_are_others() {
    let s3 = Fixture::at(50);
    s3.service.valid_token.store(1, Relaxed);
    assert_eq!(s3.call(50).await, (400, 1));

    s3.service.issued_token.store(1, Relaxed);
    assert_eq!(s3.call(26).await, (200, 3));
    assert_eq!(s3.call(26).await, (200, 1));
}
