//! Turns HTTP responses into bytes or typed failures. A response may come from a proxy instead of the store, or be cut short.

use ironpage_bucket::{Bytes, Failure};
use reqwest::header::{CONTENT_RANGE, ETAG, HeaderName, TRANSFER_ENCODING};
use reqwest::{Response, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::ops::Range;

/// The largest object that S3 accepts in one request.
const OBJECT_BYTES_MAX: u64 = 5 << 30;
const DOCUMENT_BYTES_MAX: u64 = 16 << 20;
const MESSAGE_CHARS_MAX: usize = 200;

/// A response that is no error. Its body has not been read yet.
pub(crate) struct Answer(Response);

/// The other fields of an error document may repeat the request's token, so they are not read.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Complaint {
    code: String,
    message: String,
    region: Option<String>,
}

impl Answer {
    pub async fn of(response: Response) -> Result<Answer, Failure> {
        let (status, answer) = (response.status(), Answer(response));
        if status.is_success() || status == StatusCode::RANGE_NOT_SATISFIABLE {
            return Ok(answer);
        }
        let region = answer.header(HeaderName::from_static("x-amz-bucket-region")).map(String::from);
        let mut complaint: Complaint = parse(&answer.body(0..DOCUMENT_BYTES_MAX).await?).unwrap_or_default();
        complaint.region = complaint.region.or(region);
        Err(failure(status, &complaint))
    }

    /// The answer to a deletion.
    pub async fn nothing(self) -> Result<(), Failure> {
        self.expect(&[StatusCode::OK, StatusCode::NO_CONTENT])
    }

    /// The answer to a write. Any web server may say 200, but only a store adds an ETag.
    pub async fn etag(self) -> Result<String, Failure> {
        self.expect(&[StatusCode::OK, StatusCode::CREATED, StatusCode::NO_CONTENT])?;
        self.header(ETAG).map(String::from).ok_or_else(|| garbled("it has no ETag"))
    }

    /// Like [`Answer::etag`], but returns the id of the new version. A bucket whose versioning is suspended says "null".
    pub async fn version(self) -> Result<Option<String>, Failure> {
        let version =
            self.header(HeaderName::from_static("x-amz-version-id")).filter(|id| !matches!(*id, "" | "null")).map(String::from);
        self.etag().await.map(|_| version)
    }

    pub async fn document<T: DeserializeOwned>(self) -> Result<T, Failure> {
        self.expect(&[StatusCode::OK])?;
        parse(&self.body(0..DOCUMENT_BYTES_MAX).await?)
    }

    /// Whether the store sent only the range that it was asked for. rclone does that with status 200.
    pub fn is_partial(&self) -> bool {
        self.0.status() == StatusCode::PARTIAL_CONTENT || self.header(CONTENT_RANGE).is_some()
    }

    /// The object, or as much of `range` as it has.
    pub async fn object(self, range: Option<Range<u64>>) -> Result<Bytes, Failure> {
        match range {
            Some(range) if range.is_empty() || self.0.status() == StatusCode::RANGE_NOT_SATISFIABLE => Ok(Bytes::new()),
            Some(range) if self.is_partial() => {
                let length = self.header(CONTENT_RANGE).and_then(|header| range_length(header, &range));
                let length = length.ok_or_else(|| garbled("it has another range than the request"))?;
                let bytes = self.body(0..OBJECT_BYTES_MAX).await?;
                if bytes.len() as u64 == length { Ok(bytes) } else { Err(garbled("its body is not as long as its range")) }
            }
            // A store that ignores Range sends the whole object.
            _ => {
                self.expect(&[StatusCode::OK])?;
                if self.0.content_length().is_none() && self.header(TRANSFER_ENCODING).is_none() {
                    return Err(garbled("it does not say how long it is"));
                }
                self.body(range.unwrap_or(0..OBJECT_BYTES_MAX)).await
            }
        }
    }

    /// Reads the `wanted` part of the body. The HTTP library reports a body that ends before its announced length.
    async fn body(mut self, wanted: Range<u64>) -> Result<Bytes, Failure> {
        let expected = self.0.content_length().unwrap_or(0).min(wanted.end).saturating_sub(wanted.start);
        let (mut bytes, mut position) = (Vec::new(), 0);
        bytes.try_reserve_exact(expected as usize).map_err(|_| Failure::Passing(format!("no memory for {expected} bytes")))?;
        while position <= wanted.end {
            let chunk =
                self.0.chunk().await.map_err(|error| Failure::Passing(format!("the answer broke off: {}", cause(&error))))?;
            let Some(chunk) = chunk else { break };
            let [begin, end] = [wanted.start, wanted.end].map(|at| at.saturating_sub(position).min(chunk.len() as u64) as usize);
            bytes.extend_from_slice(chunk.get(begin..end).unwrap_or_default());
            position += chunk.len() as u64;
        }
        Ok(bytes.into())
    }

    fn expect(&self, statuses: &[StatusCode]) -> Result<(), Failure> {
        let status = self.0.status();
        if statuses.contains(&status) { Ok(()) } else { Err(garbled(&format!("its status is {status}"))) }
    }

    fn header(&self, name: HeaderName) -> Option<&str> {
        self.0.headers().get(name)?.to_str().ok()
    }
}

/// The length in `bytes FIRST-LAST/TOTAL`, if that is all that the object has of `wanted`.
fn range_length(header: &str, wanted: &Range<u64>) -> Option<u64> {
    let (range, total) = header.strip_prefix("bytes ")?.split_once('/')?;
    let end = if total == "*" { wanted.end } else { wanted.end.min(total.parse().ok()?) };
    end.checked_sub(wanted.start).filter(|&length| length > 0 && range == format!("{}-{}", wanted.start, end - 1))
}

pub(crate) fn parse<T: DeserializeOwned>(xml: &[u8]) -> Result<T, Failure> {
    let document = str::from_utf8(xml).ok().and_then(|text| quick_xml::de::from_str(text).ok());
    document.ok_or_else(|| garbled("it is not the expected XML document"))
}

pub(crate) fn garbled(problem: &str) -> Failure {
    Failure::Passing(format!("the answer is damaged, or --s3-endpoint is not an S3 store: {problem}"))
}

fn failure(status: StatusCode, complaint: &Complaint) -> Failure {
    let mut said = format!("the store answers {status}");
    if !complaint.code.is_empty() {
        said +=
            &format!(" ({})", printable(&format!("{}: {}", complaint.code, complaint.message)).trim_end_matches([':', ' ', '.']));
    }
    let advice = match (status.as_u16(), complaint.code.as_str()) {
        (404, "NoSuchKey" | "NoSuchVersion") => return Failure::NotFound,
        (412, _) => return Failure::Exists,
        (_, "NoSuchBucket") => "create the bucket, or correct its name",
        (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => {
            "free up space in the store, or raise the bucket's quota"
        }
        (_, "InvalidObjectState") => {
            "the object is in an archive storage class: restore it there, and copy it to a class that can be read at once"
        }
        (_, "MaxVersionsExceeded") => "delete the object's old versions",
        (501, _) => "run `ironpage s3 doctor`",
        (408 | 409 | 429 | 500.., _)
        | (_, "BadDigest" | "XAmzContentSHA256Mismatch" | "XAmzContentChecksumMismatch" | "InvalidDigest")
        | (_, "IncompleteBody" | "RequestTimeout") => return Failure::Passing(said),
        (404, _) => return garbled("it says 404 without NoSuchKey"),
        (_, "RequestTimeTooSkewed") => "correct the clock of this machine or of the store",
        (300..=399, _) | (_, "AuthorizationHeaderMalformed" | "InvalidRegion") => match &complaint.region {
            Some(region) => &format!("pass --s3-region {}", printable(region)),
            None => "check --s3-endpoint and --s3-region",
        },
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken") => "check the credentials",
        (401 | 403, _) => "check the credentials, and that they may list, read, write and delete in this bucket",
        (_, "InvalidBucketName") => "a bucket's name has 3 to 63 lower-case letters, digits, dots and hyphens",
        (413, _) | (_, "EntityTooLarge") => "raise the size limit of the store, or of the proxy in front of it",
        _ => "check that --s3-endpoint is the store's S3 port, and whether that needs https://",
    };
    Failure::Refused(format!("{said}; {advice}"))
}

fn printable(text: &str) -> String {
    text.chars().take_while(|c| !c.is_control()).take(MESSAGE_CHARS_MAX).collect()
}

/// The failure of a request that got no response.
pub(crate) fn unanswered(store: &str, error: &reqwest::Error) -> Failure {
    match cause(error) {
        // reqwest passes on the errors of rustls without their type.
        cause if cause.contains("certificate") => Failure::Refused(format!(
            "{store} is not trusted: {cause}; check its certificate, and name a private CA or a self-signed certificate in --s3-ca FILE"
        )),
        cause if cause.contains("corrupt message") => {
            Failure::Passing(format!("{store} does not answer in TLS: {cause}; try http://"))
        }
        cause if error.is_connect() => {
            Failure::Passing(format!("cannot connect to {store}: {cause}; check --s3-endpoint, and that the store is running"))
        }
        cause => Failure::Passing(format!("the connection to {store} broke: {cause}")),
    }
}

/// The innermost error. The outer ones only name layers of the HTTP library.
pub(crate) fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure_of(status: u16, body: &str) -> Failure {
        failure(StatusCode::from_u16(status).unwrap(), &parse(body.as_bytes()).unwrap_or_default())
    }

    #[test]
    fn only_no_such_key_means_that_an_object_is_missing() {
        assert_eq!(failure_of(404, "<Error><Code>NoSuchKey</Code><Message/></Error>"), Failure::NotFound);
        assert!(matches!(failure_of(404, "<Error><Code>NoSuchBucket</Code></Error>"), Failure::Refused(_)));
        for body in ["", "404 page not found", "<html><h1>Not Found</h1></html>", "<Error><Code>NoSuchKey"] {
            assert!(matches!(failure_of(404, body), Failure::Passing(_)), "{body}");
        }
    }

    #[test]
    fn a_busy_store_is_tried_again_and_a_wrong_setting_is_named() {
        for status in [408, 409, 429, 500, 502, 503] {
            assert!(matches!(failure_of(status, ""), Failure::Passing(_)));
        }
        let body = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>garage</Region><Token-0>hush</Token-0></Error>";
        let expected = "the store answers 400 Bad Request (AuthorizationHeaderMalformed); pass --s3-region garage";
        assert_eq!(failure_of(400, body), Failure::Refused(expected.into()));
    }

    #[test]
    fn a_range_may_only_end_early_at_the_end_of_the_object() {
        assert_eq!(range_length("bytes 10-19/100", &(10..20)), Some(10));
        assert_eq!(range_length("bytes 10-14/15", &(10..20)), Some(5));
        for header in ["bytes 10-14/100", "bytes 0-9/100", "bytes 10-14/*", "bytes 10-19/0", "bytes 10-99/100", ""] {
            assert_eq!(range_length(header, &(10..20)), None, "{header}");
        }
    }
}
