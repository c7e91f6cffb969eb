//! Signs and sends one request.
//!
//! rust-s3 builds the URL and the signed headers, and we send the request ourselves. Its own sending would retry,
//! follow redirects, copy each body, and hash it in a thread that other requests are waiting for.

use crate::address::{Address, Addressing};
use crate::answer::{self, Answer};
use crate::credentials::Source;
use crate::threads::Threads;
use crate::{Error, Features, tls};
use base64::prelude::{BASE64_STANDARD, Engine};
use ironpage_bucket::{Bytes, Failure};
use reqwest::header::{HeaderMap, HeaderValue, IF_NONE_MATCH};
use reqwest::{Client, Method};
use s3::command::{Command, HttpMethod, Multipart};
use s3::creds::Credentials;
use s3::error::S3Error;
use s3::request::Request as _;
use s3::request::tokio_backend::ReqwestRequest;
use s3::serde_types::{CompleteMultipartUploadData, Part};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const CONTENT_TYPE: &str = "application/octet-stream";
const IDLE_CONNECTIONS_MAX: usize = 32;
/// Shorter than the time after which stores close an idle connection.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// What to do with a key. Only the doctor uses the variants after `Delete`.
#[derive(Clone)]
pub(crate) enum Request {
    /// With the optional headers of these features.
    Put(Bytes, Features),
    Get(Option<Range<u64>>),
    /// The key is a prefix.
    List {
        next: Option<String>,
    },
    /// These two take a version id.
    GetVersion(String),
    DeleteVersion(String),
    Delete,
    PutWithWrongChecksum(Bytes),
    BeginUpload,
    PutPart {
        upload: String,
        number: u32,
        bytes: Bytes,
    },
    CompleteUpload {
        upload: String,
        parts: Vec<Part>,
    },
    AbortUpload {
        upload: String,
    },
}

pub(crate) struct Connection {
    pub address: Address,
    credentials: Mutex<Source>,
    /// Has no keys: each request takes the present ones.
    signer: Box<s3::Bucket>,
    http: Client,
    threads: Threads,
}

impl Connection {
    pub fn new(address: Address, credentials: Source, ca: Option<&Path>) -> Result<Arc<Connection>, Error> {
        let signer = signer(&address).map_err(|error| Error::Start(answer::cause(&error)))?;
        let http = http_client(&address, tls::config(ca)?).map_err(|error| Error::Start(answer::cause(&error)))?;
        Ok(Arc::new(Connection { address, credentials: Mutex::new(credentials), signer, http, threads: Threads::start()? }))
    }

    /// Sends `request` once. If the store reports success, `read` gets the answer. None of this runs in the caller's thread.
    pub async fn send<T, F>(
        self: &Arc<Self>,
        key: &str,
        request: Request,
        read: impl FnOnce(Answer) -> F + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send,
    {
        let answer = self.clone().exchange(format!("{}{key}", self.address.prefix), request);
        self.threads.run(async move { read(answer.await?).await }).await
    }

    async fn exchange(self: Arc<Self>, key: String, request: Request) -> Result<Answer, Failure> {
        let this = self.clone();
        let signed = self.threads.block(async move {
            this.sign(&key, &request).await.map_err(|error| Failure::Refused(format!("the request cannot be signed: {error}")))
        });
        match self.http.execute(signed.await?).await {
            Ok(response) => Answer::of(response).await,
            Err(error) => Err(answer::unanswered(&self.address.origin(), &error)),
        }
    }

    async fn sign(&self, key: &str, request: &Request) -> Result<reqwest::Request, Box<dyn std::error::Error + Send + Sync>> {
        let keys = self.credentials.lock().unwrap_or_else(PoisonError::into_inner).keys();
        // Unlike `Credentials::new`, this has no path that looks for keys elsewhere.
        let mut credentials = Credentials::anonymous()?;
        (credentials.access_key, credentials.secret_key, credentials.session_token) =
            (Some(keys.id), Some(keys.secret), keys.token);
        let mut signer = self.signer.clone();
        signer.set_credentials(credentials);
        if let Request::GetVersion(version) | Request::DeleteVersion(version) = request {
            signer.add_query("versionId", version);
        }
        let path = if let Request::List { .. } = request { "/" } else { key };
        let built = ReqwestRequest::new(&signer, path, request.command(key)?).await?;
        let method = match built.command.http_verb() {
            HttpMethod::Get => Method::GET,
            HttpMethod::Put => Method::PUT,
            HttpMethod::Post => Method::POST,
            HttpMethod::Head => Method::HEAD,
            HttpMethod::Delete => Method::DELETE,
        };
        let body = match request {
            Request::Put(bytes, _) => bytes.clone(),
            _ => built.request_body()?.into(),
        };
        let headers = built.headers().await?;
        Ok(self.http.request(method, built.url()?).headers(headers).body(body).build()?)
    }
}

impl Request {
    fn command(&self, key: &str) -> Result<Command<'_>, S3Error> {
        let put = |content, custom_headers, multipart| Command::PutObject {
            content,
            content_type: CONTENT_TYPE,
            custom_headers,
            multipart,
        };
        Ok(match self {
            Request::Put(bytes, with) => {
                let mut headers = if with.checksums { checksum_header(crc32c::crc32c(bytes))? } else { HeaderMap::new() };
                if with.conditional_writes {
                    headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
                }
                put(&bytes[..], Some(headers), None)
            }
            Request::Get(None) | Request::GetVersion(_) => Command::GetObject,
            // HTTP has no empty ranges.
            Request::Get(Some(range)) => {
                Command::GetObjectRange { start: range.start, end: Some(range.end.saturating_sub(1).max(range.start)) }
            }
            Request::List { next } => Command::ListObjectsV2 {
                prefix: key.into(),
                delimiter: None,
                continuation_token: next.clone(),
                start_after: None,
                max_keys: None,
            },
            Request::Delete | Request::DeleteVersion(_) => Command::DeleteObject,
            Request::PutWithWrongChecksum(bytes) => put(bytes, Some(checksum_header(!crc32c::crc32c(bytes))?), None),
            Request::BeginUpload => Command::InitiateMultipartUpload { content_type: CONTENT_TYPE },
            Request::PutPart { upload, number, bytes } => put(bytes, None, Some(Multipart::new(*number, upload))),
            Request::CompleteUpload { upload, parts } => {
                Command::CompleteMultipartUpload { upload_id: upload, data: CompleteMultipartUploadData { parts: parts.clone() } }
            }
            Request::AbortUpload { upload } => Command::AbortMultipartUpload { upload_id: upload },
        })
    }
}

fn checksum_header(crc: u32) -> Result<HeaderMap, S3Error> {
    let mut headers = HeaderMap::new();
    headers.insert("x-amz-checksum-crc32c", BASE64_STANDARD.encode(crc.to_be_bytes()).parse()?);
    Ok(headers)
}

fn signer(address: &Address) -> Result<Box<s3::Bucket>, S3Error> {
    let region = s3::Region::Custom { region: address.region.clone(), endpoint: address.store().into() };
    let signer = s3::Bucket::new(&address.name, region, Credentials::anonymous()?)?;
    Ok(if address.style == Addressing::Path { signer.with_path_style() } else { signer })
}

fn http_client(address: &Address, tls: rustls::ClientConfig) -> reqwest::Result<Client> {
    let mut builder = Client::builder()
        .user_agent(concat!("ironpage/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .pool_idle_timeout(IDLE_MAX)
        .tls_backend_preconfigured(tls);
    // These names are loopback by definition (RFC 6761), but glibc would ask DNS for them.
    if address.host().ends_with(".localhost") {
        let loopback = [SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), SocketAddr::from((Ipv6Addr::LOCALHOST, 0))];
        builder = builder.resolve_to_addrs(&address.host(), &loopback);
    }
    // A proxy from HTTP_PROXY cannot reach this machine's loopback.
    if address.is_loopback() { builder.no_proxy() } else { builder }.build()
}
