//! Lets a request use the new name of a renamed kind, as a kind or as a queue.

use hourhand_admin::operate::aliases::stored_name;
use hourhand_core::names::{JobId, Name};

use super::ApiError;
use super::call::AuthorizedApiRequest;
use super::routes::ApiRoute;

/// Replaces the names in a request's URL by those that they stand for. The route reports invalid ones.
pub(super) async fn resolve_names(
    route: &ApiRoute,
    call: &mut AuthorizedApiRequest,
) -> Result<(), ApiError> {
    if route.path.contains("{queue}")
        && let Ok(queue) = call.parse_path_param::<Name>()
    {
        call.path_param = Some(resolve(call, &queue, None).await?.to_string());
    }

    let is_about_one_job = route.path.contains("{id}");
    for param in ["kind", "queue"] {
        let Ok(Some(name)) = call.query.parsed::<Name>(param) else {
            continue;
        };

        let id = call
            .parse_path_param::<JobId>()
            .ok()
            .filter(|_| is_about_one_job);
        let resolved = resolve(call, &name, id.as_ref()).await?;
        if resolved != name {
            call.query = call.query.with(&[(param, resolved.as_str())]);
        }
    }
    Ok(())
}

async fn resolve(
    call: &AuthorizedApiRequest,
    name: &Name,
    id: Option<&JobId>,
) -> Result<Name, ApiError> {
    let backend = call.store()?;
    let aliases = backend.client.aliases().await?;
    Ok(stored_name(&*backend.store, &aliases, name, id).await?)
}
