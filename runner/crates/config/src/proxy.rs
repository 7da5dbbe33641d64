//! The settings of the proxy for outgoing requests. Its URL may hold a password, so no message has it.

use hourhand_sandbox::{NoProxy, Proxy};

use crate::alerts::secret;
use crate::reader::Reader;
use crate::values::{is_off, on_or_off};
use crate::{Layers, Problems};

/// The proxy, for a command without a runner.
///
/// # Errors
/// When a setting is wrong.
pub fn resolve(layers: &Layers) -> Result<Option<Proxy>, Problems> {
    let mut reader = Reader::new(layers);
    let proxy = read(&mut reader);
    reader.problems.or(proxy)
}

pub(super) fn read(reader: &mut Reader<'_>) -> Option<Proxy> {
    let proxy = reader.given("proxy", url_or_off).flatten();
    let except = reader.given("no_proxy", NoProxy::parse).unwrap_or_default();
    let resolves = reader.value("proxy_resolves", on_or_off);

    // The other two settings are validated even without a proxy.
    let mut proxy = proxy?;
    proxy.except = except;
    proxy.resolves = resolves;
    Some(proxy)
}

fn url_or_off(text: &str) -> Result<Option<Proxy>, String> {
    if is_off(text) {
        return Ok(None);
    }
    Proxy::parse(&secret(text)?).map(Some)
}
