//! Finds the keys for S3. It looks in the same places as AWS's own tools, in the same order.

use std::io::{self, Read};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::setting::with_home;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use ureq::http::Request;

use super::answer::{parse_xml, text};
use super::aws_profile::Profile;
use super::keys::{self, FORM, Issued, Source, ask, header_value};
use super::network::{endpoint, is_metadata_service};
use super::transport::Transport;
use super::variables::variable;

/// How many profiles may refer to each other with `source_profile`. The limit ends a cycle.
const LONGEST_CHAIN: u32 = 8;
/// Keys in a profile are read again after half of this time, because other programs replace them.
const PROFILE_LIFETIME: Duration = Duration::from_secs(120);
/// How long a `credential_process` may run, and how many bytes of its output are read.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(30);
const LONGEST_OUTPUT: u64 = 1 << 20;
const CONTAINER_SERVICE: &str = "http://169.254.170.2";
const INSTANCE_SERVICE: &str = "http://169.254.169.254";

type Keys = Issued<AwsCredential>;

/// What is needed to ask other services for keys.
#[derive(Clone)]
pub(super) struct Finder {
    pub(super) transport: Transport,
    pub(super) region: String,
    /// The URL of STS, if it is not that of AWS.
    pub(super) token_service: Option<String>,
}

/// A role whose keys AWS's Security Token Service (STS) issues.
struct Role {
    arn: String,
    session: Option<String>,
    external_id: Option<String>,
}

/// Returns whether the environment has keys. They take precedence over any profile.
pub(super) fn are_in_environment() -> bool {
    variable(&["AWS_ACCESS_KEY_ID"]).is_some() && variable(&["AWS_SECRET_ACCESS_KEY"]).is_some()
}

impl Finder {
    /// Chooses where the keys come from, without contacting any service.
    pub(super) fn source(&self, profile: &Profile) -> Result<Source<AwsCredential>> {
        if are_in_environment() {
            from_environment()?;
            return Ok(Box::new(from_environment));
        }
        if variable(&["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]).is_some() {
            return Err(Failure::new(
                "there are no keys: only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set",
            ));
        }
        if let Some(token_file) = variable(&["AWS_WEB_IDENTITY_TOKEN_FILE"]) {
            let role = Role {
                arn: variable(&["AWS_ROLE_ARN"])
                    .ok_or_else(|| Failure::new("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN"))?,
                session: variable(&["AWS_ROLE_SESSION_NAME"]),
                external_id: None,
            };
            return self.web_identity(role, token_file);
        }
        match self.of_profile(profile, LONGEST_CHAIN)? {
            Some(source) => Ok(source),
            None => self.of_host(),
        }
    }

    /// Returns None if the profile says nothing about keys.
    fn of_profile(&self, profile: &Profile, chain: u32) -> Result<Option<Source<AwsCredential>>> {
        let refuse = |reason: &str| Failure::new(format!("the AWS profile {} {reason}", profile.name));
        let Some(arn) = profile.get("role_arn") else {
            if profile.get("sso_session").or(profile.get("sso_start_url")).is_some() {
                return Err(refuse(
                    "uses single sign-on. What to do: use a profile with \"credential_process = aws configure \
                     export-credentials --profile NAME\"",
                ));
            }
            return Ok(own_keys(profile));
        };
        let role = Role {
            arn,
            session: profile.get("role_session_name"),
            external_id: profile.get("external_id"),
        };
        if let Some(token_file) = profile.get("web_identity_token_file") {
            return self.web_identity(role, with_home(&token_file)).map(Some);
        }
        if profile.get("mfa_serial").is_some() {
            return Err(refuse("needs a one-time code, which a backup cannot ask for"));
        }
        let caller = match (profile.get("source_profile"), profile.get("credential_source")) {
            (Some(_), _) if chain == 0 => return Err(refuse("is part of a cycle of source profiles")),
            (Some(name), _) if name == profile.name => own_keys(profile),
            (Some(name), _) => self.of_profile(&Profile::named(&name)?, chain - 1)?,
            (None, Some(source)) if source != "Environment" => Some(self.of_host()?),
            (None, _) => None,
        };
        let caller = caller.ok_or_else(|| refuse("has a role, but no keys with which to assume it"))?;
        let (finder, url) = (self.clone(), self.token_service()?);
        Ok(Some(Box::new(move || finder.assume(&url, &role, &caller()?.keys))))
    }

    /// Returns the source for the role of this container or cloud host.
    fn of_host(&self) -> Result<Source<AwsCredential>> {
        let transport = self.transport.clone();
        let agent = variable(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"]).or_else(|| {
            let path = variable(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"])?;
            Some(format!("{CONTAINER_SERVICE}/{}", path.trim_start_matches('/')))
        });
        // The platform sets these variables, so they are no sign that the user wants its metadata service to be asked.
        let uri = agent.as_ref().and_then(|url| url.parse().ok());
        if uri.is_none_or(|uri| is_metadata_service(&uri)) && !keys::may_ask_metadata_service()? {
            return Err(keys::missing(
                "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
            ));
        }
        Ok(match agent {
            Some(url) => Box::new(move || from_container(&transport, &url)),
            None => Box::new(move || from_instance(&transport)),
        })
    }

    /// Returns the URL of STS.
    fn token_service(&self) -> Result<String> {
        match &self.token_service {
            Some(url) => endpoint("AWS_ENDPOINT_URL_STS", url).map(|url| url + "/"),
            None => Ok(format!("https://sts.{}.{}/", self.region, domain(&self.region))),
        }
    }

    /// Returns a source that exchanges the token in a file, such as that of a Kubernetes pod, for a role's keys.
    fn web_identity(&self, role: Role, token_file: String) -> Result<Source<AwsCredential>> {
        let (transport, url) = (self.transport.clone(), self.token_service()?);
        Ok(Box::new(move || {
            let token = keys::read_file(&token_file)?;
            let form = role.form("AssumeRoleWithWebIdentity", Some(("WebIdentityToken", &token)));
            from_xml(&ask(&transport, "POST", &url, &[FORM], &form)?)
        }))
    }

    /// Uses the keys of `caller` to get those of a role.
    fn assume(&self, url: &str, role: &Role, caller: &AwsCredential) -> Result<Keys> {
        let form = role.form("AssumeRole", role.external_id.as_deref().map(|id| ("ExternalId", id)));
        let unsigned = || Failure::new("the request for the role's keys cannot be signed");
        let request = Request::post(url).header(FORM.0, FORM.1).body(form.clone().into());
        let mut request = request.map_err(|_| unsigned())?;
        let signed = AwsAuthorizer::new(caller, "sts", &self.region).try_authorize(&mut request, None);
        signed.map_err(|_| unsigned())?;
        let headers = request.headers().iter();
        let headers: Vec<_> = headers
            .filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)))
            .collect();
        from_xml(&ask(&self.transport, "POST", url, &headers, &form)?)
    }
}

/// Returns the domain of AWS's services in a region.
pub(super) fn domain(region: &str) -> &'static str {
    if region.starts_with("cn-") {
        "amazonaws.com.cn"
    } else {
        "amazonaws.com"
    }
}

impl Role {
    /// Returns the body of a request to STS.
    fn form(&self, action: &str, extra: Option<(&str, &str)>) -> String {
        let mut fields = vec![
            ("Action", action),
            ("Version", "2011-06-15"),
            ("RoleArn", &self.arn),
            ("RoleSessionName", self.session.as_deref().unwrap_or("dqlitepy")),
        ];
        fields.extend(extra);
        keys::form(&fields)
    }
}

/// Builds keys from the fields with these names: the id, the secret, the optional token and the optional time of expiry.
fn from_fields(names: [&str; 4], field: impl Fn(&str) -> Option<String>) -> Result<Keys> {
    let [id, secret, token, expiry] = names.map(field);
    let credential = AwsCredential {
        key_id: header_value(names[0], &id.unwrap_or_default())?,
        secret_key: secret.ok_or_else(|| Failure::new(format!("{} is missing", names[1])))?,
        token: token.map(|token| header_value(names[2], &token)).transpose()?,
    };
    let Some(expiry) = expiry else {
        return Ok(Issued::lasting(credential));
    };
    let expiry = OffsetDateTime::parse(&expiry, &Rfc3339);
    let expiry = expiry.map_err(|_| Failure::new(format!("the keys' {} is not a time", names[3])))?;
    Ok(Issued {
        keys: credential,
        lifetime: (expiry - OffsetDateTime::now_utc()).try_into().unwrap_or_default(),
    })
}

fn from_environment() -> Result<Keys> {
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", ""];
    from_fields(names, |name| variable(&[name]))
}

/// Returns the source for the keys that a profile holds itself, or gets from a program.
fn own_keys(profile: &Profile) -> Option<Source<AwsCredential>> {
    if profile.get("aws_access_key_id").is_none() {
        let command = profile.get("credential_process")?;
        return Some(Box::new(move || from_process(&command)));
    }
    let name = profile.name.clone();
    Some(Box::new(move || {
        let profile = Profile::named(&name)?;
        let names = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token", ""];
        Ok(Issued {
            lifetime: PROFILE_LIFETIME,
            ..from_fields(names, |name| profile.get(name))?
        })
    }))
}

fn from_xml(answer: &str) -> Result<Keys> {
    let xml = parse_xml(answer);
    let names = ["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"];
    from_fields(names, |name| Some(text(xml.as_ref()?, name)?.to_owned()))
}

/// `token` is the name of the field with the session token, which differs between the sources.
fn from_json(answer: &str, token: &str) -> Result<Keys> {
    let json: Value = serde_json::from_str(answer).unwrap_or_default();
    let names = ["AccessKeyId", "SecretAccessKey", token, "Expiration"];
    from_fields(names, |name| Some(json[name].as_str()?.to_owned()))
}

/// Runs a profile's `credential_process`. Its error output is dropped, because it may contain secrets.
fn from_process(command: &str) -> Result<Keys> {
    let words = shlex::split(command).unwrap_or_default();
    let Some((program, arguments)) = words.split_first() else {
        return Err(Failure::new("the profile's credential_process is not a command"));
    };
    let failed = |error: io::Error| Failure::new(format!("the credential_process {program} has failed: {error}"));
    let mut command = Command::new(with_home(program));
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut child = command.spawn().map_err(failed)?;
    let output = output_of(&mut child).inspect_err(|_| drop(child.kill().and_then(|()| child.wait())));
    from_json(&String::from_utf8_lossy(&output.map_err(failed)?), "SessionToken")
}

/// Waits for the process, and not for the end of its output, which a daemon that it has started may keep open.
fn output_of(child: &mut Child) -> io::Result<Vec<u8>> {
    let pipe = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    rustix::io::ioctl_fionbio(&pipe, true)?;
    let (began, mut pipe, mut output) = (Instant::now(), pipe.take(LONGEST_OUTPUT), Vec::new());
    while began.elapsed() < PROCESS_TIMEOUT {
        let ended = child.try_wait();
        // This keeps what it has read when the pipe is empty.
        let _ = pipe.read_to_end(&mut output);
        match ended {
            Ok(None) => thread::sleep(Duration::from_millis(10)),
            Ok(Some(status)) if !status.success() => return Err(io::Error::other(status.to_string())),
            // `run` reaps every child, and may have been first. The output then decides.
            _ => return Ok(output),
        }
    }
    Err(io::Error::other(format!(
        "it has not ended within {} s",
        PROCESS_TIMEOUT.as_secs()
    )))
}

/// Asks the agent that ECS, or EKS with Pod Identity, runs for its containers.
fn from_container(transport: &Transport, url: &str) -> Result<Keys> {
    let token = match variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]) {
        Some(path) => Some(keys::read_file(&path)?),
        None => variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN"]),
    };
    let header = token.as_deref().map(|token| ("authorization", token));
    from_json(&ask(transport, "GET", url, header.as_slice(), "")?, "Token")
}

/// Asks the metadata service of an EC2 instance, with version 2 of its protocol.
fn from_instance(transport: &Transport) -> Result<Keys> {
    let service = variable(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"]);
    let service = service.as_deref().unwrap_or(INSTANCE_SERVICE).trim_end_matches('/');
    let lifetime = [("x-aws-ec2-metadata-token-ttl-seconds", "60")];
    let token = ask(transport, "PUT", &format!("{service}/latest/api/token"), &lifetime, "")?;
    let get = |role: &str| {
        let url = format!("{service}/latest/meta-data/iam/security-credentials/{role}");
        ask(
            transport,
            "GET",
            &url,
            &[("x-aws-ec2-metadata-token", token.trim())],
            "",
        )
    };
    from_json(&get(get("")?.trim())?, "Token")
}
