//! Why a bucket cannot be opened or used.

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    // URLs are not repeated, because people put secret keys into them.
    #[error("the bucket's URL {0}: write s3://NAME, s3://NAME/PREFIX or the path of a directory")]
    Url(&'static str),
    #[error("--s3-endpoint {0}: write https://HOST[:PORT] or http://HOST[:PORT]")]
    Endpoint(&'static str),
    #[error("--s3-region takes a name of letters, digits, '-' and '_', such as eu-central-1")]
    Region,
    #[error("an s3:// bucket needs --s3-endpoint URL, or --s3-region REGION if it is at Amazon S3")]
    NoStore,
    #[error("--s3-endpoint and the other --s3- options are for an s3:// bucket, but {} is a directory", .0.display())]
    NotAStore(PathBuf),
    #[error(
        "there are no credentials for the store: pass --s3-credentials FILE, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
         or give the service the systemd credential ironpage-s3"
    )]
    NoCredentials,
    #[error("cannot use the credentials in {place}: {problem}")]
    Credentials { place: String, problem: String },
    #[error("cannot use the certificates in {}, which --s3-ca names: {problem}", file.display())]
    Ca { file: PathBuf, problem: String },
    #[error("cannot use the key file {}: {problem}", file.display())]
    KeyFile { file: PathBuf, problem: String },
    #[error("--s3-ca has no effect without TLS: write https:// in --s3-endpoint")]
    CaWithoutTls,
    #[error("--s3-addressing virtual-host needs {0}: change that, or use --s3-addressing path")]
    Addressing(&'static str),
    #[error("cannot start the S3 client: {0}")]
    Start(String),
    #[error(transparent)]
    Request(#[from] ironpage_bucket::Error),
    #[error("Ironpage cannot use {url}: {problem}")]
    Unusable { url: String, problem: String },
    #[error("{} is a directory, and the doctor tests stores: pass s3://NAME/PREFIX", .0.display())]
    NothingToExamine(PathBuf),
    #[error("the doctor was interrupted, so the bucket's features are unchanged")]
    Interrupted,
}
