//! The settings of the proxy for outgoing requests. Its URL may hold a password, so no message has it.

use hourhand_sandbox::{HttpProxy, ProxyBypassList};

use crate::reader::SettingsReader;
use crate::values::{is_off, parse_switch, read_secret};
use crate::{SettingLayers, ValidationErrors};

/// The proxy, for a command without a runner.
///
/// # Errors
/// When a setting is wrong.
pub fn resolve(layers: &SettingLayers) -> Result<Option<HttpProxy>, ValidationErrors> {
    let mut reader = SettingsReader::new(layers);
    let proxy = read(&mut reader);
    reader.problems.into_result(proxy)
}

pub(super) fn read(reader: &mut SettingsReader<'_>) -> Option<HttpProxy> {
    let proxy = reader.get("proxy", parse_url_or_off).flatten();
    let bypass = reader
        .get("no_proxy", ProxyBypassList::parse)
        .unwrap_or_default();
    let resolves_names = reader.get_or_default("proxy_resolves", parse_switch);

    // The other two settings are validated even without a proxy.
    let mut proxy = proxy?;
    proxy.bypass = bypass;
    proxy.resolves_names = resolves_names;
    Some(proxy)
}

fn parse_url_or_off(text: &str) -> Result<Option<HttpProxy>, String> {
    if is_off(text) {
        return Ok(None);
    }
    let proxy = HttpProxy::parse(&read_secret(text)?)?;
    Ok(Some(proxy))
}
