//! Signs the tokens of RDS' IAM authentication, which take the place of a password.
//!
//! <https://docs.aws.amazon.com/AmazonRDS/latest/UserGuide/UsingWithRDS.IAMDBAuth.Connecting.html>

use std::error::Error;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials;
use aws_sdk_secretsmanager::error::DisplayErrorContext;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SignatureLocation, SigningSettings, sign};
use aws_sigv4::sign::v4::SigningParams;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::sync::Mutex;

use crate::config;

/// The longest lifetime that RDS accepts.
const TOKEN_LIFETIME: Duration = Duration::from_secs(900);

/// Temporary credentials are replaced this long before they expire. ECS and EC2 have new ones at
/// least five minutes before that.
const RENEWAL_MARGIN: Duration = Duration::from_secs(240);

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// A new token for a login at this endpoint.
///
/// # Errors
/// If the process has no AWS credentials, or if neither the host nor the environment names a region.
pub async fn rds_token(host: &str, port: u16, user: &str) -> Result<String, String> {
    let region = region_of(host).or(config().await.region().map(AsRef::as_ref));
    let region = region.ok_or("the host names no region of AWS: set AWS_REGION")?;
    let endpoint = format!("{}:{port}", host.to_ascii_lowercase());
    token(&endpoint, user, region, credentials().await?, SystemTime::now()).map_err(|error| error.to_string())
}

/// The SDK caches credentials only for its own clients. If a renewal fails, the former credentials
/// are used until they expire.
async fn credentials() -> Result<Credentials, String> {
    static CACHED: Mutex<Option<Credentials>> = Mutex::const_new(None);
    let mut cached = CACHED.lock().await;
    let lasts = |time| move |it: &Credentials| it.expiry().is_none_or(|expiry| expiry > SystemTime::now() + time);
    if let Some(credentials) = cached.clone().filter(lasts(RENEWAL_MARGIN)) {
        return Ok(credentials);
    }
    let provider = config().await.credentials_provider().ok_or("there are no AWS credentials")?;
    match provider.provide_credentials().await {
        Ok(credentials) => Ok(cached.insert(credentials).clone()),
        Err(error) => cached.clone().filter(lasts(Duration::ZERO)).ok_or(DisplayErrorContext(error).to_string()),
    }
}

/// A token is a presigned URL without its scheme.
fn token(
    endpoint: &str,
    user: &str,
    region: &str,
    credentials: Credentials,
    now: SystemTime,
) -> Result<String, Box<dyn Error>> {
    let mut settings = SigningSettings::default();
    (settings.expires_in, settings.signature_location) = (Some(TOKEN_LIFETIME), SignatureLocation::QueryParams);
    let identity = credentials.into();
    let signing = SigningParams::builder().identity(&identity).region(region).name("rds-db").time(now);
    let mut token = format!("{endpoint}/?Action=connect&DBUser={}", utf8_percent_encode(user, ESCAPED));
    let url = format!("https://{token}");
    let request = SignableRequest::new("GET", &url, std::iter::empty(), SignableBody::Bytes(&[]))?;
    let (instructions, _) = sign(request, &signing.settings(settings).build()?.into())?.into_parts();
    let mut parameters = instructions.params().to_vec();
    // The signature comes last, as in the tokens of the AWS CLI.
    parameters.sort_by_key(|(name, _)| *name == "X-Amz-Signature");
    for (name, value) in parameters {
        token += &format!("&{name}={}", utf8_percent_encode(&value, ESCAPED));
    }
    Ok(token)
}

/// The region in the name of an instance, a cluster or a proxy of RDS. The endpoint of an Aurora
/// global database has `global` in its place.
fn region_of(host: &str) -> Option<&str> {
    let name = host.strip_suffix(".rds.amazonaws.com").or(host.strip_suffix(".rds.amazonaws.com.cn"))?;
    name.rsplit('.').next().filter(|label| *label != "global")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "shop.c9akciq32.eu-west-1.rds.amazonaws.com";

    /// The expected tokens are those of botocore's `generate_db_auth_token` at this time.
    #[test]
    fn tokens_equal_those_of_botocore() {
        let token = |user, session: Option<&str>| {
            let credentials = Credentials::new("AKIDEXAMPLE", "secret", session.map(str::to_owned), None, "test");
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
            token(&format!("{HOST}:5432"), user, region_of(HOST).unwrap(), credentials, now).unwrap()
        };
        assert_eq!(
            token("forebay", None),
            format!(
                "{HOST}:5432/?Action=connect&DBUser=forebay&X-Amz-Algorithm=AWS4-HMAC-SHA256\
                 &X-Amz-Credential=AKIDEXAMPLE%2F20270115%2Feu-west-1%2Frds-db%2Faws4_request\
                 &X-Amz-Date=20270115T080000Z&X-Amz-Expires=900&X-Amz-SignedHeaders=host\
                 &X-Amz-Signature=dee425cb3c7ce089b6eb5df00bfda91475524cc20b44e8994250310b94634a73"
            )
        );
        assert_eq!(
            token("ann+é @corp", Some("a/b+c=")),
            format!(
                "{HOST}:5432/?Action=connect&DBUser=ann%2B%C3%A9%20%40corp&X-Amz-Algorithm=AWS4-HMAC-SHA256\
                 &X-Amz-Credential=AKIDEXAMPLE%2F20270115%2Feu-west-1%2Frds-db%2Faws4_request\
                 &X-Amz-Date=20270115T080000Z&X-Amz-Expires=900&X-Amz-SignedHeaders=host\
                 &X-Amz-Security-Token=a%2Fb%2Bc%3D\
                 &X-Amz-Signature=cba0e6217fbc172c971920638f7cf0e2940a50c1e66329a2c4b727a801a1fcb4"
            )
        );
    }

    #[test]
    fn only_a_name_of_rds_has_a_region() {
        assert_eq!(region_of("shop.proxy-c9akciq32.us-east-2.rds.amazonaws.com"), Some("us-east-2"));
        assert_eq!(region_of("db.shop.internal"), None);
        assert_eq!(region_of("shop.global-c9akciq32.global.rds.amazonaws.com"), None);
    }
}
