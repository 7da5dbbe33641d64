//! The imports of `wit/job.wit` as core functions. They only pass values: `sandbox/host_calls.rs` does the work.

use std::sync::Arc;

use wasmtime::{AsContext, Error, Linker, Result};

use super::Heap;
use super::values::{self, Reader, Span, Writer, checked_case};
use crate::attempt::bindings::hourhand::job::host::{Host as _, Level};
use crate::attempt::bindings::hourhand::job::jobs::{Due, Host as _, NewJob, Priority};
use crate::attempt::bindings::hourhand::job::state::Host as _;
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::guest::GuestState;

type Caller<'a> = wasmtime::Caller<'a, GuestState>;

const HOST: &str = "hourhand:job/host@0.1.0";
const JOBS: &str = "hourhand:job/jobs@0.1.0";
const STATE: &str = "hourhand:job/state@0.1.0";
const NEW_JOB_BYTES: usize = 96;
const LEVELS: [Level; 5] = [Level::Error, Level::Warn, Level::Info, Level::Debug, Level::Trace];
const PRIORITIES: [Priority; 3] = [Priority::High, Priority::Normal, Priority::Low];

/// Whether [`link`] defines this function. A module with any other import is wrapped.
pub(super) fn is_offered(interface: &str, name: &str) -> bool {
    matches!(
        (interface, name),
        (HOST, "log" | "report-panic" | "progress" | "is-cancelled" | "secret")
            | (JOBS, "enqueue")
            | (STATE, "get" | "set" | "delete" | "increment")
    )
}

pub(super) fn link(linker: &mut Linker<GuestState>) -> Result<()> {
    linker
        .func_wrap(HOST, "log", log)?
        .func_wrap(HOST, "report-panic", report_panic)?
        .func_wrap(HOST, "progress", progress)?
        .func_wrap(HOST, "is-cancelled", is_cancelled)?
        .func_wrap_async(HOST, "secret", |caller, arguments| Box::new(secret(caller, arguments)))?
        .func_wrap_async(JOBS, "enqueue", |caller, arguments| Box::new(enqueue(caller, arguments)))?
        .func_wrap_async(STATE, "get", |caller, arguments| Box::new(get(caller, arguments)))?
        .func_wrap_async(STATE, "set", |caller, arguments| Box::new(set(caller, arguments)))?
        .func_wrap_async(STATE, "delete", |caller, arguments| Box::new(delete(caller, arguments)))?
        .func_wrap_async(STATE, "increment", |caller, arguments| Box::new(increment(caller, arguments)))?;
    Ok(())
}

fn log(mut caller: Caller<'_>, level: u32, at: u32, length: u32) -> Result<()> {
    let level = LEVELS[checked_case(level, LEVELS.len())?];
    let message = reader(&caller)?.text_at(Span { at, length })?;
    caller.data_mut().log(level, message);
    Ok(())
}

fn report_panic(
    mut caller: Caller<'_>,
    at: u32,
    length: u32,
    file_at: u32,
    file_length: u32,
    line: u32,
) -> Result<()> {
    let mut reader = reader(&caller)?;
    let message = reader.text_at(Span { at, length })?;
    let file = reader.text_at(Span { at: file_at, length: file_length })?;
    caller.data_mut().report_panic(message, file, line);
    Ok(())
}

fn progress(mut caller: Caller<'_>, percent: u32, at: u32, length: u32) -> Result<()> {
    let message = reader(&caller)?.text_at(Span { at, length })?;
    caller.data_mut().progress(percent as u8, message)
}

fn is_cancelled(mut caller: Caller<'_>) -> Result<u32> {
    heap(&caller)?;
    caller.data_mut().is_cancelled().map(u32::from)
}

async fn secret(mut caller: Caller<'_>, (at, length, to): (u32, u32, u32)) -> Result<()> {
    let name = reader(&caller)?.text_at(Span { at, length })?;
    let value = caller.data_mut().secret(name)?;
    answer(caller, to, 4, value.map(Answer::Text)).await
}

async fn enqueue(mut caller: Caller<'_>, (at, to): (u32, u32)) -> Result<()> {
    let mut reader = reader(&caller)?;
    reader.go_to(at, 8, NEW_JOB_BYTES)?;
    let job = NewJob {
        kind: reader.text()?,
        queue: reader.option_text()?,
        id: reader.option_text()?,
        priority: PRIORITIES[reader.case(PRIORITIES.len(), 1)?],
        due: match reader.case(2, 8)? {
            0 => Due::In(reader.u64()?),
            _ => Due::At(reader.u64()?),
        },
        max_attempts: reader.option_u32()?,
        timeout_ms: reader.option_u64()?,
        meta: reader.pairs()?,
        payload: reader.bytes()?,
    };
    let id = caller.data_mut().enqueue(job)?;
    answer(caller, to, 4, id.map(Answer::Text)).await
}

async fn get(mut caller: Caller<'_>, (at, length, to): (u32, u32, u32)) -> Result<()> {
    let key = reader(&caller)?.text_at(Span { at, length })?;
    let value = caller.data_mut().get(key).await?;
    answer(caller, to, 4, value.map(Answer::Value)).await
}

async fn set(
    mut caller: Caller<'_>,
    (at, length, value_at, value_length, to): (u32, u32, u32, u32, u32),
) -> Result<()> {
    let mut reader = reader(&caller)?;
    let key = reader.text_at(Span { at, length })?;
    let value = reader.bytes_at(Span { at: value_at, length: value_length })?;
    let done = caller.data_mut().set(key, value).await?;
    answer(caller, to, 4, done.map(|()| Answer::Done)).await
}

async fn delete(mut caller: Caller<'_>, (at, length, to): (u32, u32, u32)) -> Result<()> {
    let key = reader(&caller)?.text_at(Span { at, length })?;
    let done = caller.data_mut().delete(key).await?;
    answer(caller, to, 4, done.map(|()| Answer::Done)).await
}

async fn increment(mut caller: Caller<'_>, (at, length, by, to): (u32, u32, i64, u32)) -> Result<()> {
    let key = reader(&caller)?.text_at(Span { at, length })?;
    let sum = caller.data_mut().increment(key, by).await?;
    answer(caller, to, 8, sum.map(Answer::Number)).await
}

/// The heap of the caller, if it may call the host now.
fn heap<'a>(caller: &'a Caller<'_>) -> Result<&'a Arc<Heap>> {
    let heap = caller.data().heap.as_ref();
    heap.ok_or_else(|| Error::msg("the module called the host from its allocator, or outside of its handler"))
}

fn reader<'a>(caller: &'a Caller<'_>) -> Result<Reader<'a>> {
    Ok(heap(caller)?.reader(caller.as_context()))
}

/// The return value of a host call that is not refused.
enum Answer {
    Done,
    Text(String),
    Value(Option<Vec<u8>>),
    Number(i64),
}

/// Writes the result of a call, whose type has this alignment, to the address `to`.
async fn answer(mut caller: Caller<'_>, to: u32, align: u32, result: Result<Answer, Refusal>) -> Result<()> {
    let heap = Arc::clone(heap(&caller)?);
    // Block host calls from the allocator. It runs on a second stack, and each nested call would need another one.
    caller.data_mut().heap = None;
    let mut value = Writer::with_capacity(24);
    value.case(u8::from(result.is_err()), align);
    match result {
        Ok(Answer::Done) => &mut value,
        Ok(Answer::Text(text)) => value.span(heap.put(&mut caller, text.as_bytes()).await?),
        Ok(Answer::Value(None)) => value.case(0, 4),
        Ok(Answer::Value(Some(bytes))) => value.case(1, 4).span(heap.put(&mut caller, &bytes).await?),
        Ok(Answer::Number(number)) => value.u64(number.cast_unsigned()),
        Err(refusal) => {
            let (case, text) = match refusal {
                Refusal::Denied(text) => (0, text),
                Refusal::Limit(text) => (1, text),
                Refusal::Invalid(text) => (2, text),
                Refusal::Unavailable(text) => (3, text),
            };
            value.case(case, 4).span(heap.put(&mut caller, text.as_bytes()).await?)
        }
    };
    values::write(heap.memory.data_mut(&mut caller), to, align, value.bytes())?;
    caller.data_mut().heap = Some(heap);
    Ok(())
}
