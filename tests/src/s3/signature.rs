//! Checks a request's AWS Signature Version 4 and the digests of its body.

use super::ACCESS_KEY;
use super::wire::{Request, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The error for a request that does not pass.
pub(super) fn refusal(request: &Request, secret: &str) -> Option<Response> {
    if field(request, "Credential=").and_then(|credential| credential.split('/').next()) != Some(ACCESS_KEY) {
        return Some(Response::error(403, "InvalidAccessKeyId"));
    }
    if signature(request, secret).is_none_or(|expected| field(request, "Signature=") != Some(&expected)) {
        return Some(Response::error(403, "SignatureDoesNotMatch"));
    }
    (request.header("x-amz-content-sha256") != Some(&sha256(&request.body)))
        .then(|| Response::error(400, "XAmzContentSHA256Mismatch"))
}

pub(super) fn has_wrong_checksum(request: &Request) -> bool {
    request
        .header("x-amz-checksum-crc32c")
        .is_some_and(|sent| sent != BASE64_STANDARD.encode(crc32c::crc32c(&request.body).to_be_bytes()))
}

fn signature(request: &Request, secret: &str) -> Option<String> {
    let (scope, signed) = (field(request, "Credential=")?.split_once('/')?.1, field(request, "SignedHeaders=")?);
    let query: Vec<_> =
        request.query.iter().map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, RESERVED))).collect();
    let headers: String =
        signed.split(';').map(|name| Some(format!("{name}:{}\n", request.header(name)?))).collect::<Option<_>>()?;
    let canonical = [&request.method, &request.path, &query.join("&"), &headers, signed, request.header("x-amz-content-sha256")?];
    let text = ["AWS4-HMAC-SHA256", request.header("x-amz-date")?, scope, &sha256(canonical.join("\n").as_bytes())].join("\n");
    let sign = |key: Vec<u8>, text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec();
    Some(hex(&sign(scope.split('/').fold(format!("AWS4{secret}").into(), sign), &text)))
}

fn field<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.header("authorization")?.split([' ', ',']).find_map(|field| field.strip_prefix(name))
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
