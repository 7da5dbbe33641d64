//! The context of every command: the settings, the store and the output.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use hourhand_admin::operate::exit::ActionError;
use hourhand_client::Client;
use hourhand_config::layers::FILE_DEFAULT;
use hourhand_config::machine::MachineInfo;
use hourhand_config::settings::HANDLERS_DEFAULT;
use hourhand_config::{NAMESPACE_DEFAULT, SettingLayers, SpoolSettings, StoreSettings, setup};
use hourhand_store::{Store, StoreError};

use super::print::output::{StdoutPrinter, print_note};
use crate::service::{self, AdoptedService};

/// The advice for a command that misses the store of the running service.
const USE_SERVICE_FLAG: &str =
    "`hourhand --service` reaches the store of the service that runs on this machine";

/// The settings, the output and the machine of a command.
pub struct CommandContext {
    /// Settings from flags, variables and the file.
    pub layers: SettingLayers,
    /// The output.
    pub out: StdoutPrinter,
    /// Facts about this machine.
    pub machine: MachineInfo,
}

impl CommandContext {
    /// Reads flags, variables and file.
    ///
    /// # Errors
    /// When the settings file or a variable cannot be read.
    pub fn new(
        flags: BTreeMap<&'static str, String>,
        config: Option<&str>,
        service: Option<AdoptedService>,
        json: bool,
    ) -> Result<Self, ActionError> {
        let settings_dir = service
            .as_ref()
            .map_or(Path::new(""), |it| &it.settings_dir);
        let layers =
            SettingLayers::new(flags, std::env::vars_os())?.with_file(config, settings_dir)?;

        let mut machine = MachineInfo::read();
        if let Some(service) = service {
            service::check_absolute_paths(&layers)?;
            machine.user = service.caller;
        }

        hourhand_util::private_dir::set_private_volumes(hourhand_config::resolve_private_volumes(
            &layers,
        )?);

        if let Some(error) = layers.file_lookup_error() {
            print_note(&format!(
                "warning: a {FILE_DEFAULT} in the working directory would not count, because this user may not look into \
                 it: {error}"
            ));
        }

        Ok(Self {
            layers,
            out: StdoutPrinter::stdout(json),
            machine,
        })
    }

    /// Opens the store, for a command that works on existing data. A missing file of an embedded store is an error:
    /// most likely the user meant another store. An unavailable Redis is detected only by the first call.
    ///
    /// # Errors
    /// When the settings are wrong, or the store cannot be opened.
    pub fn open_store(&self) -> Result<Arc<dyn Store>, ActionError> {
        Ok(setup::open_store(&self.settings_of_existing_store()?)?)
    }

    /// Like [`Self::open_store`], for the doctor, which also examines a Redis on which a new store would be refused.
    pub(crate) fn open_store_to_examine(&self) -> Result<Arc<dyn Store>, ActionError> {
        Ok(setup::open_store_even_if_empty(
            &self.settings_of_existing_store()?,
        )?)
    }

    pub(crate) fn settings_of_existing_store(&self) -> Result<StoreSettings, ActionError> {
        let settings = StoreSettings::resolve(&self.layers)?;
        if let Some(file) = settings.missing_file() {
            let is_default = self.layers.find("store").is_none();
            let advice = if is_default && service::runs_with_other_settings() {
                USE_SERVICE_FLAG
            } else {
                "choose a store with --store, or start `hourhand run` to create this one"
            };
            let message = format!("{}: no such file: {advice}", file.display());
            return Err(StoreError::Unreachable(message).into());
        }

        Ok(settings)
    }

    /// Opens the store, or creates it, for a command that may write the first entry.
    ///
    /// # Errors
    /// When the settings are wrong, the store cannot be opened, or no runner would find a new one.
    pub fn open_or_create_store(&self) -> Result<Arc<dyn Store>, ActionError> {
        if !self.would_runner_find_store() {
            return self.open_store();
        }

        let settings = StoreSettings::resolve(&self.layers)?;
        let warning = second_store_warning(&settings);

        let store = open_or_create(&settings)?;
        if let Some(warning) = warning {
            print_note(&format!("warning: {warning}"));
        }
        Ok(store)
    }

    /// A named store always counts. The default one counts only next to `handlers`, and only if the service isn't running.
    fn would_runner_find_store(&self) -> bool {
        if self.layers.find("store").is_some() {
            return true;
        }
        Path::new(HANDLERS_DEFAULT).is_dir() && !service::runs_with_other_settings()
    }
}

/// The warning if opening this store would create a second one next to that of the running service.
pub(crate) fn second_store_warning(settings: &StoreSettings) -> Option<String> {
    let is_second = settings.missing_file().is_some() && service::runs_with_other_settings();
    is_second
        .then(|| format!("the service doesn't run the jobs of this new store: {USE_SERVICE_FLAG}"))
}

/// Opens a store. Creates the file of an embedded store if it is missing, with a note on stderr.
///
/// # Errors
/// When the store cannot be opened.
pub(super) fn open_or_create(settings: &StoreSettings) -> Result<Arc<dyn Store>, ActionError> {
    let missing = settings.missing_file();
    let store = setup::open_store(settings)?;
    if let Some(file) = missing {
        print_note(&format!("creating the store {}", file.display()));
    }
    Ok(store)
}

/// The flags with which other commands use the same store, from any working directory. A password is never shown.
pub fn store_flags(store: &StoreSettings) -> String {
    let absolute_file = store
        .url
        .file()
        .and_then(|file| std::path::absolute(file).ok());
    let url = match absolute_file {
        Some(file) => format!("sqlite://{}", file.display()),
        None => store.url.to_string(),
    };

    let url = shlex::try_quote(&url).unwrap_or_default();
    match store.namespace.as_str() {
        NAMESPACE_DEFAULT => format!("--store {url}"),
        other => format!("--store {url} --namespace {other}"),
    }
}

/// A client of a store, with a spool if the settings turn it on.
///
/// # Errors
/// When the settings are wrong.
pub(super) fn client_with_spool(
    context: &CommandContext,
    store: &Arc<dyn Store>,
) -> Result<Client, ActionError> {
    let settings = SpoolSettings::resolve(&context.layers, &context.machine)?;
    let client = Client::new(Arc::clone(store));
    client.set_spool(settings.is_enabled.then(|| setup::build_spool(&settings)));
    Ok(client)
}
