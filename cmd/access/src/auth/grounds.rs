//! The settings that a login rests on, so that a reload can end the logins whose settings it removes.
//!
//! A *ground* is a number that stands for one such setting. Each login has that of its provider. A token, and a
//! certificate that `tenant_ca` has admitted, also have a list in a [note](notes::GROUNDS). Such a login holds while
//! the configuration has any ground of its list.
//!
//! Grounds are stored with sessions, so their values never change.

use super::config::ProviderKind;
use super::notes;
use super::providers::Providers;
use bifro_core::client::ClientInfo;
use bifro_core::credentials::{Fingerprint, Proof};
use bifro_core::plugin::Attributes;

/// That of an anonymous client on another machine.
pub(super) const REMOTE_ANONYMOUS: Fingerprint = Fingerprint::from_bits(9);

const fn of_provider(kind: ProviderKind) -> Fingerprint {
    Fingerprint::from_bits(kind as u64)
}

/// For a provider that has no proof of its own.
pub(super) const fn proof_of(kind: ProviderKind) -> Proof {
    Proof::Provider(of_provider(kind))
}

/// The ground of a login's provider. The proof of a line in a file does not tell which file that is.
pub(crate) const fn of_proof(proof: Proof) -> Option<Fingerprint> {
    match proof {
        Proof::None | Proof::File(_) => None,
        Proof::User(_) => Some(of_provider(ProviderKind::Users)),
        Proof::Database(_) => Some(of_provider(ProviderKind::Database)),
        Proof::Provider(ground) => Some(ground),
    }
}

/// The list of a login, on its way into the note.
#[derive(Debug)]
pub(super) struct Grounds(pub(super) Vec<Fingerprint>);

impl Attributes for Grounds {
    fn value(&self, name: &str) -> Option<String> {
        let words = self.0.iter().map(|ground| format!("{:x}", ground.to_bits()));
        (name == notes::GROUNDS).then(|| Vec::from_iter(words).join(" "))
    }
}

/// The list in a client's note.
pub(crate) fn listed(client: &ClientInfo) -> impl Iterator<Item = Fingerprint> {
    let words = notes::find(client, notes::GROUNDS).unwrap_or_default().split_whitespace();
    words.filter_map(|word| u64::from_str_radix(word, 16).ok()).map(Fingerprint::from_bits)
}

impl Providers {
    /// Fills in `grounds` and `scram_lines`.
    pub(super) fn with_grounds(mut self) -> Self {
        let kinds = self.chains.iter().flat_map(|chain| &chain.kinds);
        self.grounds = kinds.map(|&kind| of_provider(kind)).collect();
        if self.grounds.contains(&of_provider(ProviderKind::Anonymous)) && !self.anonymous.loopback_only {
            self.grounds.insert(REMOTE_ANONYMOUS);
        }
        self.grounds.extend(self.jwt.iter().flat_map(|issuers| issuers.grounds()));
        self.grounds.extend(self.certificate.iter().flat_map(|certificate| certificate.grounds()));
        self.scram_lines = self.scram.iter().flat_map(|file| file.users.all()).map(|user| user.line).collect();
        self
    }

    /// Why the listener with this index no longer admits a login.
    pub(super) fn objection(&self, client: &ClientInfo, listener: usize) -> Option<&'static str> {
        let provider = match client.credentials.proof {
            Proof::File(line) if self.scram_lines.contains(&line) => of_provider(ProviderKind::Scram),
            Proof::File(_) => of_provider(ProviderKind::PasswordFile),
            Proof::Provider(ground) if ground == REMOTE_ANONYMOUS => of_provider(ProviderKind::Anonymous),
            proof => of_proof(proof)?,
        };
        if self.chains.get(listener)?.kinds.iter().all(|&kind| of_provider(kind) != provider) {
            return Some("the provider of this login was removed from the listener");
        }
        if client.credentials.proof == Proof::Provider(REMOTE_ANONYMOUS) && self.anonymous.loopback_only {
            return Some("auth.anonymous.loopback_only was set");
        }
        (listed(client).next().is_some() && !self.has_listed_ground(client))
            .then_some("the key, issuer, audience or tenant_ca of this login was removed")
    }

    pub(super) fn has_listed_ground(&self, client: &ClientInfo) -> bool {
        listed(client).any(|ground| self.grounds.contains(&ground))
    }
}
