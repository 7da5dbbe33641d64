//! Mistakes with job types. See ../sdk_messages.rs.

use hourhand_jobs::Job;
use hourhand_sdk::prelude::*;

#[derive(Serialize, Deserialize, Job)]
#[job(kind = "order.close")]
struct CloseOrder<'a>(&'a str);

#[handler(typed)]
fn right(_: CloseOrder<'_>) {}

#[handler]
fn unchecked(_: CloseOrder) {}

#[handler(typed, kind = "order_close")]
fn order_close(_: CloseOrder) {} //~ expected a job of the kind `order_close`

#[handler(typed = true)]
fn number(_: u64) {} //~ `u64` is not a job

#[handler(typed)]
fn nothing() {} //~ a typed handler needs a payload

fn children(ctx: &Context) {
    _ = ctx.enqueue_typed(&7_u64); //~ `u64` is not a job
    _ = ctx.call_typed::<()>("all", [7_u64], hours(1)); //~ `u64` is not a job
}

#[derive(Job)]
struct NoKind; //~ a job needs its kind

#[derive(Job)]
#[job(kind = "a b")] //~ invalid name "a b"
struct BadKind;

#[derive(Job)]
#[job(kind = "a", queue = "q")] //~ expected only `kind`
struct Queue;

#[derive(Job)]
#[job(kind = "a", alias = "a")] //~ it must differ from the kind
struct SameAlias;

#[handler(kind = "order.close", typed, alias = "close")] //~ a typed handler has the alias of its job
fn second_alias(_: CloseOrder) {}

#[derive(Job)]
#[job(kind = "a")]
struct Generic<T>(T); //~ a job cannot be generic

fn main() {}
