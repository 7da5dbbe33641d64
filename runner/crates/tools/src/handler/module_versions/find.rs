//! Finds the module of a kind in the handlers directory.

use std::path::Path;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::context::CommandContext;
use hourhand_config::HandlerDirs;
use hourhand_core::names::Name;
use hourhand_handlers::HandlerVersionCache;
use hourhand_handlers::survey::HandlersDirSurvey;
use hourhand_handlers::versions::history::ModuleVersionHistory;
use hourhand_handlers::which_serves::KindToModuleAssignment;

use super::ModuleVersions;
use crate::handler::fleet::BestEffortFleetReader;

impl<'a> ModuleVersions<'a> {
    /// Finds the module of a kind, and reads its kept versions and its history.
    pub(crate) async fn find(
        context: &CommandContext,
        kind: &'a Name,
    ) -> Result<Self, ActionError> {
        let mut module = Self::find_without_versions(context, kind).await?;
        let kept = module.survey.kept_versions_and_history(module.surveyed());
        (module.kept, module.history) =
            kept.map_err(|error| module.unreadable_cache_error(&error))?;
        Ok(module)
    }

    /// Finds the module that serves a kind, or could serve it, or has served it. Does not read the kept versions:
    /// removing a pin needs no right to read them.
    pub(crate) async fn find_without_versions(
        context: &CommandContext,
        kind: &'a Name,
    ) -> Result<Self, ActionError> {
        let HandlerDirs {
            handlers: dir,
            cache_dir,
        } = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?;
        hourhand_config::setup::check_handlers_dir(&dir)
            .map_err(|error| ActionError::usage(format!("{error:#}")))?;

        let versions =
            cache_dir.map(|cache| HandlerVersionCache::for_directory(&cache, &dir).read_only());
        let fleet = BestEffortFleetReader::connect_or_offline(context).await;
        let survey = HandlersDirSurvey::read(&dir, versions, fleet.canaries.as_deref()).map_err(
            |error| ActionError::usage(format!("cannot read {}: {error}", dir.display())),
        )?;

        let decision = survey.decide();
        let index = find_module_index(&survey, &decision, kind)
            .ok_or_else(|| unknown_kind_error(kind, &dir, &decision))?;

        Ok(Self {
            kind,
            survey,
            fleet,
            index,
            kept: Vec::new(),
            history: ModuleVersionHistory::default(),
        })
    }
}

/// The index in `survey.modules` of the module that serves `kind`, or else could serve it, or else
/// has served it.
fn find_module_index(
    survey: &HandlersDirSurvey,
    decision: &KindToModuleAssignment,
    kind: &Name,
) -> Option<usize> {
    if let Some(index) = decision.serving_module_index(kind) {
        return Some(index);
    }

    // A module with the name of the kind comes first.
    let mut modules: Vec<_> = survey.modules.iter().enumerate().collect();
    modules.sort_by_key(|(_, module)| module.stem != kind.as_str());

    for (index, module) in &modules {
        let is_pinned_namesake = module.stem == kind.as_str() && module.pin.is_some();
        if module.any_version_has_kind(kind) || is_pinned_namesake {
            return Some(*index);
        }
    }

    modules
        .into_iter()
        .find(|(_, module)| survey.has_served(&module.stem, kind))
        .map(|(index, _)| index)
}

fn unknown_kind_error(kind: &Name, dir: &Path, decision: &KindToModuleAssignment) -> ActionError {
    let kinds: Vec<&str> = decision.by_kind.keys().map(Name::as_str).collect();
    let served = if kinds.is_empty() {
        "none".to_owned()
    } else {
        kinds.join(", ")
    };
    ActionError::not_found(format!(
        "no module in {} serves {kind}; served kinds: {served}",
        dir.display()
    ))
}
