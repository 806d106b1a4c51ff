//! The location of an archive: a directory, or a bucket of an S3-compatible store.
//!
//! ```text
//!   /var/backups/holdfast
//!   s3://bucket/prefix?endpoint=https://s3.example.com&region=eu-west-1
//! ```
//!
//! Credentials come from `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. Without them, the S3 library would ask the
//! metadata service of the machine. That is allowed only with `credentials=role`.
//!
//! With keys, three of AWS's environment variables apply only with `variables=all`. A node may have them for another
//! purpose, and they would move its archive.
//!
//! Clients can read the location, and errors name the endpoint. So a location that parses holds no secret, and a refusal
//! does not repeat the text.

pub(crate) mod directory;
mod s3;

use std::{fs::DirBuilder, os::unix::fs::DirBuilderExt, path::PathBuf, str::FromStr, sync::Arc};

use object_store::{
    ObjectStore,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum},
    path::Path,
    prefix::PrefixStore,
};

use self::s3::S3Store;
use crate::{Error, limits};

const S3_ENDPOINT: &str = "AWS_ENDPOINT_URL_S3";
const DEFAULT_REGION: &str = "AWS_DEFAULT_REGION";
const VIRTUAL_HOSTED: &str = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";

/// The directory or S3 bucket that holds an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location(Place);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    Directory(PathBuf),
    S3(Bucket),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Bucket {
    name: String,
    prefix: Path,
    endpoint: Option<String>,
    region: Option<String>,
    uses_role: bool,
    omits_checksum: bool,
    reads_all_variables: bool,
}

/// Where the requests for a bucket go.
#[derive(Debug, PartialEq)]
struct Address {
    endpoint: Option<String>,
    region: Option<String>,
    /// Whether the bucket's name is in the URL's host, and not in its path.
    is_virtual_hosted: bool,
}

fn refused(why: impl Into<String>) -> Error {
    Error::Location(why.into())
}

/// Checks the URL of an S3 endpoint. The S3 library panics on an invalid one, and prints it in its errors.
fn check_endpoint(text: &str) -> Result<(), Error> {
    let has_scheme = text.starts_with("http://") || text.starts_with("https://");
    let is_url = reqwest::Url::parse(text).is_ok() && !text.contains(char::is_whitespace);
    if !has_scheme || !is_url {
        return Err(refused(
            "the endpoint must be a URL with http:// or https://",
        ));
    }
    // A password with a slash parses as a port and a path, so look at the text.
    if text.contains(['@', '?', '#']) {
        return Err(refused(
            "the endpoint must have no user, password or query, because clients and logs would show them; set \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ));
    }
    Ok(())
}

fn environment(name: &str) -> Option<String> {
    // An environment file with CRLF line ends leaves a carriage return in the value.
    let value = std::env::var(name).ok()?.trim().to_owned();
    Some(value).filter(|value| !value.is_empty())
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let place = match text.split_once("://") {
            Some(("s3", rest)) => Place::S3(Bucket::parse(rest)?),
            Some(("file", path)) if path.starts_with('/') => Place::Directory(path.into()),
            None if !text.is_empty() => Place::Directory(text.into()),
            _ => return Err(refused("it must be a directory or s3://BUCKET/PREFIX")),
        };
        Ok(Self(place))
    }
}

impl Location {
    /// Checks that the S3 credentials are set. It sends no request.
    pub fn check(&self) -> Result<(), Error> {
        match &self.0 {
            Place::Directory(_) => Ok(()),
            Place::S3(bucket) => bucket.builder(environment).map(drop),
        }
    }

    /// Returns a warning if environment variables name another S3 destination, but are ignored.
    pub fn warning(&self) -> Option<String> {
        match &self.0 {
            Place::Directory(_) => None,
            Place::S3(bucket) => bucket.warning(environment),
        }
    }

    /// Returns the path, if the location is a directory.
    pub fn directory(&self) -> Option<PathBuf> {
        match &self.0 {
            Place::Directory(path) => Some(path.clone()),
            Place::S3(_) => None,
        }
    }

    /// Opens the object store. With `create`, a missing directory is created. It blocks.
    pub(crate) fn open(&self, create: bool) -> Result<Arc<dyn ObjectStore>, Error> {
        match &self.0 {
            Place::Directory(path) => {
                if create {
                    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
                }
                Ok(Arc::new(directory::Directory::open(path)?))
            }
            Place::S3(bucket) => {
                let store = S3Store::new(bucket.builder(environment)?, limits::REQUEST_TIME_MAX)?;
                Ok(Arc::new(PrefixStore::new(store, bucket.prefix.clone())))
            }
        }
    }
}

impl Bucket {
    fn parse(text: &str) -> Result<Self, Error> {
        let (path, options) = text.split_once('?').unwrap_or((text, ""));
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if name.is_empty() || !name.chars().all(is_allowed) {
            return Err(refused("s3:// must be followed by the name of a bucket"));
        }
        let mut bucket = Self {
            name: name.to_owned(),
            prefix: Path::parse(prefix).map_err(|error| refused(error.to_string()))?,
            ..Self::default()
        };
        for option in options.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("endpoint", url)) => {
                    check_endpoint(url)?;
                    bucket.endpoint = Some(url.to_owned());
                }
                Some(("region", region)) => bucket.region = Some(region.to_owned()),
                Some(("credentials", "role")) => bucket.uses_role = true,
                Some(("variables", "all")) => bucket.reads_all_variables = true,
                Some(("checksum", "off")) => bucket.omits_checksum = true,
                _ => {
                    return Err(refused(
                        "the options after ? are endpoint=URL, region=NAME, credentials=role, variables=all and checksum=off",
                    ));
                }
            }
        }
        Ok(bucket)
    }

    /// Returns the S3 address from the location's options and all environment variables. An option takes precedence.
    fn full_address(&self, variable: impl Fn(&str) -> Option<String>) -> Address {
        let first_of = |names: [&str; 2]| names.into_iter().find_map(&variable);
        // The S3 library accepts these spellings of true.
        let is_true = |value: String| {
            ["1", "true", "on", "yes", "y"].contains(&value.to_lowercase().as_str())
        };
        Address {
            endpoint: self
                .endpoint
                .clone()
                .or_else(|| first_of([S3_ENDPOINT, "AWS_ENDPOINT_URL"])),
            region: self
                .region
                .clone()
                .or_else(|| first_of(["AWS_REGION", DEFAULT_REGION])),
            is_virtual_hosted: variable(VIRTUAL_HOSTED).is_some_and(is_true),
        }
    }

    /// Returns the S3 address to use, given the environment variables that apply.
    fn address(&self, variable: impl Fn(&str) -> Option<String>) -> Address {
        if self.uses_role || self.reads_all_variables {
            return self.full_address(variable);
        }
        let ignored = [S3_ENDPOINT, DEFAULT_REGION, VIRTUAL_HOSTED];
        self.full_address(|name| variable(name).filter(|_| !ignored.contains(&name)))
    }

    fn warning(&self, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
        let used = self.address(&variable);
        let full = self.full_address(&variable);
        let mut ignored = Vec::new();
        ignored.extend((used.endpoint != full.endpoint).then_some(S3_ENDPOINT));
        ignored.extend((used.region != full.region).then_some(DEFAULT_REGION));
        ignored
            .extend((used.is_virtual_hosted != full.is_virtual_hosted).then_some(VIRTUAL_HOSTED));
        if ignored.is_empty() {
            return None;
        }
        Some(format!(
            "the bucket {} is used without {}; the option variables=all after its ? changes that",
            self.name,
            ignored.join(" and ")
        ))
    }

    fn builder(&self, variable: impl Fn(&str) -> Option<String>) -> Result<AmazonS3Builder, Error> {
        let keys = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"));
        let mut builder = if self.uses_role {
            AmazonS3Builder::from_env()
        } else if let Some((id, secret)) = keys {
            let builder = AmazonS3Builder::new()
                .with_access_key_id(id)
                .with_secret_access_key(secret);
            match variable("AWS_SESSION_TOKEN") {
                Some(token) => builder.with_token(token),
                None => builder,
            }
        } else {
            return Err(refused(
                "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add the option \
                 credentials=role to use the role of this machine or pod",
            ));
        };
        let address = self.address(&variable);
        if address.is_virtual_hosted {
            builder = builder.with_virtual_hosted_style_request(true);
        }
        if let Some(url) = &address.endpoint {
            let is_plain = url.starts_with("http://");
            builder = builder.with_endpoint(url).with_allow_http(is_plain);
            // The library prefers `S3Endpoint`, which it may have read from `AWS_ENDPOINT_URL_S3` when a role is used.
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, url);
        }
        // With a role, the library reads further variables by itself.
        if let Some(url) = builder.get_config_value(&AmazonS3ConfigKey::Endpoint) {
            check_endpoint(&url)?;
        }
        // A bucket with Object Lock refuses uploads without a checksum.
        let algorithm = builder.get_config_value(&AmazonS3ConfigKey::Checksum);
        if algorithm.is_none() && !self.omits_checksum {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        if let Some(region) = address.region {
            if region.is_empty()
                || !region
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || c == '-')
            {
                return Err(refused("the region must be a name such as eu-west-1"));
            }
            builder = builder.with_region(region);
        }
        Ok(builder.with_bucket_name(&self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_directory_or_a_bucket() {
        let parse = |text: &str| text.parse::<Location>().ok();
        assert_eq!(parse("file:///a/b"), parse("/a/b"));
        let bucket = Bucket::parse("b/x/y/?region=r&endpoint=http://127.0.0.1:1").unwrap();
        assert_eq!((&*bucket.name, bucket.prefix.as_ref()), ("b", "x/y"));
        assert_eq!(bucket.endpoint.unwrap(), "http://127.0.0.1:1");
        for bad in [
            "",
            "gs://b",
            "s3://",
            "s3://id:secret@b",
            "s3://b?key=1",
            "s3://b/../x",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    /// This test creates only builders, so it sends no request.
    #[test]
    fn keys_follow_the_variables_of_a_role_only_on_request() {
        let variable = |name: &str| {
            let value = match name {
                "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => "dummy",
                "AWS_ENDPOINT_URL" => "http://127.0.0.1:1",
                S3_ENDPOINT => "http://127.0.0.1:2",
                DEFAULT_REGION => "far",
                VIRTUAL_HOSTED => "True",
                _ => return None,
            };
            Some(value.to_owned())
        };
        let keys = [
            AmazonS3ConfigKey::S3Endpoint,
            AmazonS3ConfigKey::Region,
            AmazonS3ConfigKey::VirtualHostedStyleRequest,
        ];
        for (options, expected, warned) in [
            ("", "http://127.0.0.1:1,,false", 3),
            ("region=near", "http://127.0.0.1:1,near,false", 2),
            ("variables=all", "http://127.0.0.1:2,far,true", 0),
            ("credentials=role", "http://127.0.0.1:2,far,true", 0),
            (
                "variables=all&region=near",
                "http://127.0.0.1:2,near,true",
                0,
            ),
        ] {
            let bucket = Bucket::parse(&format!("b?{options}")).unwrap();
            let builder = bucket.builder(variable).unwrap();
            let values = keys.map(|key| builder.get_config_value(&key).unwrap_or_default());
            assert_eq!(values.join(","), expected, "{options}");
            let warning = bucket.warning(variable).unwrap_or_default();
            assert_eq!(warning.matches("AWS_").count(), warned, "{warning}");
        }
    }

    /// This test creates only builders, so it sends no request.
    #[test]
    fn a_bucket_needs_both_keys_and_a_valid_endpoint() {
        let refusal = |text, set: &[&str]| {
            let variable = |name: &str| set.contains(&name).then(|| "value".to_owned());
            let builder = Bucket::parse(text).unwrap().builder(variable);
            builder.err().map(|error| error.to_string())
        };
        let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
        let local = "b?endpoint=http://127.0.0.1:1";
        assert_eq!(refusal(local, &keys), None);
        for set in [&[][..], &keys[..1], &keys[1..]] {
            assert!(refusal(local, set).unwrap().contains("needs credentials"));
        }
    }

    /// This test creates only builders, so it sends no request.
    #[test]
    fn an_endpoint_with_a_secret_is_refused_and_not_repeated() {
        for url in [
            "http://ann:hidden@127.0.0.1:1",
            "https://hidden@127.0.0.1:1/path",
            "http://127.0.0.1:1/hidden@127.0.0.1:1",
            "http://127.0.0.1:1/?token=hidden",
            "http://127.0.0.1:1/#hidden",
            "ann:hidden@127.0.0.1:1",
            "127.0.0.1:1",
        ] {
            let as_option = Bucket::parse(&format!("b?endpoint={url}")).err();
            let mut refusals = vec![as_option];
            for (name, location) in [("AWS_ENDPOINT_URL", "b"), (S3_ENDPOINT, "b?variables=all")] {
                let variable = |asked: &str| match asked {
                    "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("dummy".to_owned()),
                    _ => (asked == name).then(|| url.to_owned()),
                };
                refusals.push(Bucket::parse(location).unwrap().builder(variable).err());
            }
            for refusal in refusals {
                let text = refusal.expect(url).to_string();
                assert!(
                    text.contains("endpoint") && !text.contains("hidden"),
                    "{text}"
                );
            }
        }
    }
}
