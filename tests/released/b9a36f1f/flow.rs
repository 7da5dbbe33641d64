//! A run whose payload lists its steps. Its result lists their values.
use hourhand_sdk::prelude::*;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Step {
    Write(String),
    /// Before the upgrade, these three fail: for good, for now, and for good but caught.
    Die(String),
    Retry(String),
    Catch(String),
    /// With a number of days.
    Sleep(String, u64),
    Wait(String, u64),
    /// With the queue of each child.
    Call(String, u64, Vec<String>),
}

/// Returns whether it ran `before` or `after` the upgrade.
fn write(ctx: &Context, name: &str, failure: Option<Failure>) -> Result<String, Failure> {
    let insert =
        "insert into writes (job, step, key, era) select ?, ?, ?, name from era returning era";
    let era: String = ctx
        .sql("shop")
        .one(insert, (ctx.id(), name, ctx.step_key()))?;
    match failure {
        Some(failure) if era == "before" => Err(failure),
        _ => Ok(format!("{name} {era}")),
    }
}

#[handler(steps = true)]
fn flow(ctx: &Context, steps: Vec<Step>) -> Result<Vec<String>, Failure> {
    run(ctx, steps)
}

#[handler(steps = true)]
fn plain(ctx: &Context, steps: Vec<Step>) -> Result<Vec<String>, Failure> {
    run(ctx, steps)
}

fn run(ctx: &Context, steps: Vec<Step>) -> Result<Vec<String>, Failure> {
    let mut values = Vec::new();
    for step in steps {
        match step {
            Step::Write(name) => values.push(ctx.step(&name, || write(ctx, &name, None))?),
            Step::Die(name) => values.push(ctx.step(&name, || {
                write(ctx, &name, Some(Failure::permanent("declined")))
            })?),
            Step::Retry(name) => {
                values.push(ctx.step(&name, || write(ctx, &name, Some(Failure::retry("busy"))))?)
            }
            Step::Catch(name) => {
                let value = ctx.try_step(&name, || {
                    write(ctx, &name, Some(Failure::permanent("declined")))
                })?;
                values.push(value.unwrap_or_else(|_| format!("{name} failed")));
            }
            Step::Sleep(name, span) => ctx.sleep(&name, days(span))?,
            Step::Wait(name, span) => values.push(
                ctx.wait_for(&name, days(span))?
                    .unwrap_or(format!("{name} timed out")),
            ),
            Step::Call(name, span, queues) => {
                let children = queues.iter().map(|queue| {
                    ctx.enqueue("app.label", format!("{} in {queue}", ctx.id()))
                        .queue(queue)
                });
                let results = ctx.call_jobs::<String>(&name, children, days(span))?;
                values.extend(
                    results
                        .into_iter()
                        .map(|result| result.unwrap_or(format!("{name} failed"))),
                );
            }
        }
    }
    Ok(values)
}
