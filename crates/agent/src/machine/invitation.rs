//! The one-time token with which a machine joins. It has a secret, and the CA's certificate, by which the machine knows the cluster.

use super::registry::Registry;
use super::settings::Machine;
use super::{ca_dir, secrets};
use ironpage_agent_wire::machines::{Role, Secret};
use ironpage_auth::certificate;
use ironpage_endpoint::Result;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

const PREFIX: &str = "ipj_";
pub(super) const PEM: [&str; 2] = ["-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"];
/// Hexadecimal digits of a hash at the token's end, which reveal a mistake in its copy.
const CHECK_DIGITS: usize = 8;

pub struct Invitation {
    pub secret: Secret,
    /// In PEM format.
    pub authority: String,
}

impl Invitation {
    /// Only the hash of the secret is kept. The secret ends with the roles that it allows, so the hash covers those too.
    pub fn issue(machine: &Machine, life: Duration, roles: &BTreeSet<Role>) -> Result<Invitation> {
        let (secret, authority) =
            (format!("{}.{}", secrets::hex(&secrets::random_bytes()?), Role::list(roles)), ca_dir::authority(&machine.ca_dir)?);
        Registry::change(machine, |registry| {
            registry.invitations.retain(|_, expiry| *expiry > now());
            registry.invitations.insert(secrets::hash(secret.as_bytes()), now() + life.as_secs());
            Ok(Invitation { secret: Secret(secret), authority })
        })
    }

    pub fn token(&self) -> String {
        let lines = self.authority.lines().skip_while(|line| *line != PEM[0]).skip(1).take_while(|line| *line != PEM[1]);
        let text = format!("{PREFIX}{}_{}", self.secret.0, String::from_iter(lines));
        format!("{text}_{}", &secrets::hash(text.as_bytes())[..CHECK_DIGITS])
    }

    /// Ignores line breaks, quotes, a byte-order mark, and the zero bytes of UTF-16.
    pub fn parse(bytes: &[u8]) -> Option<Invitation> {
        let text: String =
            bytes.iter().filter(|it| it.is_ascii_graphic() && !b"\"'".contains(it)).map(|it| char::from(*it)).collect();
        let [secret, body, _] = text.strip_prefix(PREFIX)?.split('_').collect::<Vec<_>>()[..] else { return None };
        let found = Invitation { secret: Secret(secret.into()), authority: format!("{}\n{body}\n{}\n", PEM[0], PEM[1]) };
        certificate::expiry(found.authority.as_bytes())?;
        (found.token() == text).then_some(found)
    }
}

pub(crate) fn allows(secret: &Secret, role: Role) -> bool {
    secret.0.split(['.', ',']).any(|name| name == role.name())
}

/// In seconds since 1970 UTC.
pub fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_auth::ca::Ca;
    use ironpage_auth::issuance::validity;

    #[test]
    fn a_token_survives_editors_but_no_lost_character() {
        let token =
            Invitation { secret: Secret("ab".into()), authority: Ca::generate(validity(SystemTime::now(), 1)).unwrap().0 }
                .token();
        let wrapped = format!("\u{feff}\"{}\r\n  {}\"\r\n", &token[..70], &token[70..]);
        for saved in [wrapped.encode_utf16().flat_map(u16::to_le_bytes).collect(), wrapped.into_bytes()] {
            assert_eq!(Invitation::parse(&saved).unwrap().token(), token);
        }
        for lost in 0..token.len() {
            assert!(Invitation::parse([&token[..lost], &token[lost + 1..]].concat().as_bytes()).is_none(), "{lost}");
        }
    }
}
