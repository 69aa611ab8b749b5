//! Reads the secrets that the policy gives to other programs. `secret set` uses the same parsers, so that it refuses a
//! value that would fail later. No error quotes the value.

use blixard_model::SecretId;

use crate::data::state::Backend;
use crate::model::ClusterState;

/// Why a value does not have the format that its use needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("it is not text in UTF-8")]
    NotText,
    #[error(
        "line {0} is not of the form NAME=VALUE, with the value in quotes if a comment follows a space in it"
    )]
    Variable(usize),
    #[error("it is not of the form ACCESS_KEY_ID:SECRET_ACCESS_KEY")]
    S3Form,
    #[error("its keys may have only printable ASCII characters, and neither a space nor a backtick")]
    S3Character,
    #[error("it is not a whole private SSH key, from its line BEGIN to its line END")]
    SshKey,
    #[error("it is not one line")]
    Line,
    #[error("it is not one URL that begins with https:// or http://")]
    Url,
}

/// A use of a secret that needs a format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    DnsVariables,
    S3Login,
    SshKey,
    GitToken,
    WebhookUrl,
}

impl Format {
    /// The formats that the policy requires of a secret.
    pub fn of(state: &ClusterState, id: &SecretId) -> Vec<Self> {
        let mut formats = Vec::new();
        let mut certificates = state.ingress.policy.certificates.values();
        if certificates.any(|certificate| certificate.environment_secret.as_ref() == Some(id)) {
            formats.push(Self::DnsVariables);
        }
        for (_, tenant, repository) in state.data.policy.all() {
            if tenant == *id.tenant() && repository.login_secret.as_deref() == Some(id.name()) {
                match repository.backend() {
                    Backend::S3 => formats.push(Self::S3Login),
                    Backend::Sftp => formats.push(Self::SshKey),
                    Backend::Directory => {}
                }
            }
        }
        let policies = state.gitops.values().map(|tracker| &tracker.policy);
        for policy in policies.filter(|policy| policy.credential_secret.as_ref() == Some(id)) {
            formats.extend(
                policy.remote().map(|remote| if remote.is_ssh { Self::SshKey } else { Self::GitToken }),
            );
        }
        if state.receivers.values().any(|receiver| receiver.policy.secrets().any(|secret| secret == id)) {
            formats.push(Self::WebhookUrl);
        }
        formats
    }

    /// What the secret is, in messages.
    pub const fn label(self) -> &'static str {
        match self {
            Self::DnsVariables => "the `environmentSecret` of a DNS provider",
            Self::S3Login => "the login of an S3 repository",
            Self::SshKey => "the login of an SSH or SFTP server",
            Self::GitToken => "the credential of a Git repository",
            Self::WebhookUrl => "the URL of a receiver",
        }
    }

    pub fn check(self, value: &[u8]) -> Result<(), FormatError> {
        match self {
            Self::DnsVariables => variables(value).map(drop),
            Self::S3Login => s3_login(value).map(drop),
            Self::SshKey => ssh_key(value).map(drop),
            Self::GitToken => line(value).map(drop),
            Self::WebhookUrl => url(value).map(drop),
        }
    }
}

/// The lines without what an editor or a terminal may have added: a byte order mark, carriage returns and padding.
fn lines(value: &[u8]) -> Result<impl Iterator<Item = &str>, FormatError> {
    let text = str::from_utf8(value).ok().filter(|text| !text.contains('\0')).ok_or(FormatError::NotText)?;
    Ok(text.trim_prefix('\u{feff}').lines().flat_map(|line| line.split('\r')).map(str::trim))
}

/// Parses an .env file. The libraries for those would replace `$NAME` with the daemon's own variables.
pub fn variables(value: &[u8]) -> Result<Vec<(String, String)>, FormatError> {
    let assignments = lines(value)?.zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    assignments.map(|(line, number)| variable(line).ok_or(FormatError::Variable(number))).collect()
}

fn variable(line: &str) -> Option<(String, String)> {
    let (name, value) = line.trim_prefix("export ").split_once('=')?;
    let name = name.trim();
    let is_name = name.starts_with(|first: char| first.is_ascii_uppercase())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_name {
        return None;
    }
    let has_comment = value.contains(" #") || value.contains("\t#");
    let value = value.trim();
    if !has_comment {
        let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_circumfix(quote, quote));
        return Some((name.to_owned(), unquoted.unwrap_or(value).to_owned()));
    }
    let mut words = shlex::split(value)?;
    (words.len() <= 1).then(|| (name.to_owned(), words.pop().unwrap_or_default()))
}

pub fn line(value: &[u8]) -> Result<&str, FormatError> {
    let lines: Vec<_> = lines(value)?.filter(|line| !line.is_empty()).collect();
    match lines[..] {
        [line] if !line.contains(char::is_control) => Ok(line),
        _ => Err(FormatError::Line),
    }
}

pub fn url(value: &[u8]) -> Result<&str, FormatError> {
    let is_url = |line: &&str| {
        ["https://", "http://"].iter().any(|scheme| line.starts_with(scheme))
            && !line.contains(char::is_whitespace)
    };
    line(value).ok().filter(is_url).ok_or(FormatError::Url)
}

/// Returns the ID and the secret key.
pub fn s3_login(value: &[u8]) -> Result<(&str, &str), FormatError> {
    let lines: Vec<_> = lines(value)?.filter(|line| !line.is_empty()).collect();
    let [line] = lines[..] else { return Err(FormatError::S3Form) };
    let (id, key) = line.split_once(':').ok_or(FormatError::S3Form)?;
    if id.is_empty() || key.is_empty() {
        return Err(FormatError::S3Form);
    }
    if !line.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'`') {
        return Err(FormatError::S3Character);
    }
    Ok((id, key))
}

/// Returns the key as ssh accepts it.
pub fn ssh_key(value: &[u8]) -> Result<String, FormatError> {
    let text = lines(value)?.collect::<Vec<_>>().join("\n");
    match pem::parse(&text) {
        Ok(block) if block.tag().ends_with("PRIVATE KEY") => Ok(format!("{}\n", text.trim())),
        _ => Err(FormatError::SshKey),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, FormatError> {
        Ok(variables(text.as_bytes())?.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    #[test]
    fn variables_are_read_as_people_write_them() {
        let text = "\u{feff}# token\r\nexport A_1=\"x y\"\r\n\nB = 'a=b'\nC=$(id)\nD=a b\\c#d";
        assert_eq!(read(text).unwrap(), ["A_1=x y", "B=a=b", "C=$(id)", "D=a b\\c#d"]);
        assert_eq!(read(r#"A="{"key":"it's"}""#).unwrap(), [r#"A={"key":"it's"}"#]);
        assert_eq!(read("# old Mac\rA=1\rB=2").unwrap(), ["A=1", "B=2"]);
    }

    #[test]
    fn comment_is_not_part_of_a_value() {
        let text = "A=\"abc\"  # expires in May\nB=$abc\t# it's new\nC='a #b'\nD= # unset";
        assert_eq!(read(text).unwrap(), ["A=abc", "B=$abc", "C=a #b", "D="]);
    }

    #[test]
    fn invalid_line_is_named_by_its_number() {
        for line in ["secret-token", "-x=1", "B=\"open # comment", "B=two words # comment"] {
            assert_eq!(read(&format!("A=1\r\n{line}")), Err(FormatError::Variable(2)), "{line}");
        }
        assert_eq!(read("A\x00=\x001\x00"), Err(FormatError::NotText));
    }

    #[test]
    fn s3_key_may_have_punctuation() {
        assert_eq!(s3_login("\u{feff}backup:Tr4in#st$t:on\r\n".as_bytes()), Ok(("backup", "Tr4in#st$t:on")));
        assert_eq!(s3_login(b"backup:two words"), Err(FormatError::S3Character));
        for text in ["backup", ":key", "a:b\nc:d"] {
            assert_eq!(s3_login(text.as_bytes()), Err(FormatError::S3Form), "{text}");
        }
    }

    #[test]
    fn url_is_one_line_with_a_scheme() {
        assert_eq!(url("\u{feff}https://a.test/b \r\n\r\n".as_bytes()), Ok("https://a.test/b"));
        for text in ["a.test", "https://a.test/b c", "https://a.test\nhttps://b.test", ""] {
            assert_eq!(url(text.as_bytes()), Err(FormatError::Url), "{text}");
        }
    }

    #[test]
    fn ssh_key_loses_the_padding_of_a_terminal() {
        let key = "-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA\n-----END OPENSSH PRIVATE KEY-----\n";
        assert_eq!(ssh_key(key.replace('\n', "  \r\n").as_bytes()).unwrap(), key);
        for text in [&key[..45], "ssh-ed25519 AAAA"] {
            assert_eq!(ssh_key(text.as_bytes()), Err(FormatError::SshKey));
        }
    }
}
