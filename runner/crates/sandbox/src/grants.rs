//! What a handler may reach beyond its own memory: what its manifest grants, within the operator's limits. Pure, no IO.
//!
//! The default grants nothing. A capability's `grant.rs` reads its keys of the manifest, and makes its grant.

pub(crate) mod narrowing;
pub(crate) mod secret_text;

use std::path::PathBuf;
use std::sync::Arc;

use hourhand_core::aliases::KindAliases;

pub use crate::capabilities::http::connect::certificate::ClientCertificate;
pub use crate::capabilities::http::grant::{HttpAllowSettings, HttpGrant, private_networks};
pub use crate::capabilities::http::origin::{HttpScheme, OriginPattern};
pub use crate::capabilities::http::webhook::{WebhookEndpointSettings, WebhookUrl};
pub use crate::capabilities::jobs::grant::{
    EnqueueAllowSettings, EnqueueGrant, kind_covers, kind_patterns,
};
pub use crate::capabilities::sql::grant::{SqlAllowSettings, database_name};
pub use crate::capabilities::state::grant::{StateAllowSettings, StateGrant};
pub use narrowing::{GrantNarrower, intersect_grants};
pub use secret_text::SecretText;

/// All grants of one handler.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Grants {
    /// Targets and limits of HTTP requests.
    pub http: HttpGrant,
    /// Environment variables that the guest sees.
    pub env: Vec<(String, String)>,
    /// Secrets that the handler may use.
    pub secrets: Vec<SecretGrant>,
    /// Values that these secrets had before a rotation. Only the scrubber uses them.
    pub former_secrets: Vec<SecretGrant>,
    /// The tokens in the URLs that it gets from variables. Only the scrubber uses them.
    pub url_secrets: Vec<SecretGrant>,
    /// Client certificates that the runner presents for the handler.
    pub certificates: Vec<CertificateGrant>,
    /// State that outlives its jobs; `None` without a grant.
    pub state: Option<StateGrant>,
    /// Jobs that the handler may enqueue; `None` without a grant.
    pub enqueue: Option<EnqueueGrant>,
    /// Databases that the handler may use, ordered by name.
    pub sql: Vec<hourhand_sql::DatabaseGrant>,
    /// Directories that the guest sees.
    pub dirs: Vec<DirGrant>,
    /// JSON pointers to the values that the handler may read, but not show in its texts: `record_without`.
    pub hidden_pointers: Vec<String>,
    /// Where a webhook handler posts its jobs; `None` for other handlers.
    pub webhook: Option<Arc<WebhookEndpointSettings>>,
    /// The file name of the manifest that applies; `None` if there is none.
    pub manifest: Option<String>,
    /// The aliases that the handler's module or manifest declares.
    pub aliases: KindAliases,
}

impl Grants {
    /// The kind that a module sees for a job of this stored kind: its one new name there, if it has one.
    pub(crate) fn guest_kind<'a>(&'a self, stored_kind: &'a str) -> &'a str {
        match self.aliases.new_names(stored_kind).next() {
            Some(kind) => kind.as_str(),
            None => stored_kind,
        }
    }

    /// The manifest that a missing grant belongs into: the one that applies, or a new one for `module`.
    pub(crate) fn manifest_file_for(&self, module: &str) -> String {
        self.manifest
            .clone()
            .unwrap_or_else(|| format!("{module}.toml"))
    }
}

/// A secret that a handler may use.
#[derive(Debug, Clone, PartialEq)]
pub struct SecretGrant {
    /// Its name in the operator's settings.
    pub name: String,
    /// The secret.
    pub value: SecretText,
    /// Whether the guest may read it (`ctx.secret`).
    pub readable: bool,
    /// Headers in which the runner sends it. The guest does not see them.
    pub injections: Vec<SecretHeader>,
}

/// A secret that the runner adds as a header to requests to one target.
#[derive(Debug, Clone, PartialEq)]
pub struct SecretHeader {
    /// The target.
    pub to: OriginPattern,
    /// The name of the header, in lower case. A header of the guest with this name is replaced.
    pub header: String,
    /// The value of the header, with `{}` for the secret.
    pub format: String,
}

/// A secret that the runner presents as a client certificate. The guest does not see it.
#[derive(Debug, Clone, PartialEq)]
pub struct CertificateGrant {
    /// The secret's name in the operator's settings.
    pub name: String,
    /// The `https` targets.
    pub to: Vec<OriginPattern>,
    /// `None` for commands that send no requests.
    pub certificate: Option<ClientCertificate>,
}

/// A directory that a handler sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirGrant {
    /// Its path on this machine.
    pub host: PathBuf,
    /// Its absolute path for the guest.
    pub guest: String,
    /// Whether the guest may write there.
    pub writable: bool,
}
