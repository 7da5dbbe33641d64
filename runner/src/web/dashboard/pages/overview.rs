//! The overview: first whether everything is on time, and if not, why; then the last hour, queues and runners.

use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_store::{QueueCounts, SessionSeen};
use maud::{Markup, html};

use crate::json::delay::Delay;
use crate::json::stats_out::{is_live, serving};
use crate::observe::alerts::span;
use crate::operate::queues;
use crate::web::api::Problem;
use crate::web::api::access::sign_in::SignedIn;
use crate::web::api::access::tokens::{Caller, Role};
use crate::web::api::call::Answer;
use crate::web::dashboard::outlook::{LATELY, Late, Outlook, broken_modules};
use crate::web::dashboard::parts::charts;
use crate::web::dashboard::parts::frame::{Frame, dead_count, title};
use crate::web::dashboard::parts::text::{clock_time, from_now, jobs, link, number};
use crate::web::dashboard::visit::{Visit, lead_to};

/// Queues in the table: those that need attention most.
const QUEUES_MAX: usize = 50;
/// Problems in the list.
const PROBLEMS_MAX: usize = 8;
/// Runners in the table.
const RUNNERS_MAX: usize = 200;
/// Kinds in one cell.
const KINDS_SHOWN: usize = 12;

/// Something that is wrong, with what shows more of it.
struct Wrong {
    /// The colour of the sentence.
    class: &'static str,
    text: Markup,
    /// Why, in full.
    more: String,
    /// The text without numbers, which is read aloud when it changes.
    spoken: String,
    links: Vec<(String, &'static str)>,
}

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    let outlook = visit.dashboard.outlooks.look(&*visit.store()?).await?;
    if outlook.seen.counts.queues.is_empty() && visit.caller().queues.is_none() {
        let frame = Frame { title: "No jobs yet", place: "/", reloads: true, ..Frame::default() };
        return Ok(frame.around(&visit, &first_steps(&visit.dashboard.store_flags)));
    }
    let view = View { outlook: &outlook, viewer: &visit.viewer };
    let content = html! {
        p.as-of {
            span { span #live-word { "As of" } " " (view.as_of()) }
            button #live-pause type="button" hidden { "Pause updates" }
        }
        (view.sentence())
        @if view.caller().queues.is_none() {
            section.charts aria-label="The last 60 minutes" { (charts::all(&outlook.hour)) }
        }
        div.beside { (view.queues()) (view.runners()) }
    };
    let headline = view.headline();
    Ok(Frame { title: &headline, place: "/", is_live: true, ..Frame::default() }.around(&visit, &content))
}

/// Pauses or resumes a queue.
pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    let (opened, queue) = (visit.store()?, visit.queue(visit.field("queue").unwrap_or_default())?);
    let pauses = match visit.field("action") {
        Some("pause") => true,
        Some("resume") => false,
        _ => return Err(Problem::wrong("expected the action pause or resume")),
    };
    if pauses {
        queues::pause(&*opened.store, &queue).await?;
    } else {
        queues::resume(&*opened.store, &queue).await?;
    }
    tracing::info!(token = %visit.caller().name, %queue, paused = pauses, "a queue was changed over HTTP");
    opened.view.forget().await;
    Ok(lead_to(&format!("/#queue-{queue}")))
}

/// What one viewer sees.
pub(crate) struct View<'a> {
    pub(crate) outlook: &'a Outlook,
    pub(crate) viewer: &'a SignedIn,
}

impl View<'_> {
    /// Everything that changes, for pages that are open.
    pub(crate) fn parts(&self) -> Markup {
        let counts = self.outlook.seen.counts.queues.iter();
        let own = counts.filter(|counts| self.caller().check_queue(&counts.queue).is_ok());
        html! {
            (title(&self.headline()))
            (dead_count(Some(own.map(|counts| counts.dead).sum())))
            (self.as_of())
            (self.sentence())
            @if self.caller().queues.is_none() { (charts::all(&self.outlook.hour)) }
            (self.queues())
            (self.runners())
        }
    }

    fn caller(&self) -> &Caller {
        &self.viewer.caller
    }

    fn now_ms(&self) -> u64 {
        self.outlook.seen.counts.now_ms
    }

    /// The dead letters of a queue or kind: by error, if the token may read errors.
    fn dead_link(&self, by: &str, name: &str) -> String {
        if self.caller().payloads {
            link("/dead", &[(by, name)])
        } else {
            link("/jobs", &[("state", "dead"), (by, name)])
        }
    }

    fn as_of(&self) -> Markup {
        html! { span #as-of { (clock_time(self.now_ms())) } }
    }

    /// The late queues of this viewer, the worst first.
    fn late(&self) -> impl Iterator<Item = (&QueueCounts, &Late)> {
        let queues = &self.outlook.seen.counts.queues;
        let all = self.outlook.late.iter().map(|late| (&queues[late.queue], late));
        all.filter(|(counts, _)| self.caller().check_queue(&counts.queue).is_ok())
    }

    /// The title of the page.
    fn headline(&self) -> String {
        match (self.late().map(|(counts, _)| counts.overdue).sum(), self.wrong().first()) {
            (0, Some(first)) if !first.class.is_empty() => first.spoken.clone(),
            (0, _) => "All on time".to_owned(),
            (late, _) => format!("{} late", jobs(late)),
        }
    }

    /// The sentence on top, with further problems below.
    fn sentence(&self) -> Markup {
        let mut wrong = self.wrong();
        let more = wrong.len().saturating_sub(PROBLEMS_MAX);
        wrong.truncate(PROBLEMS_MAX);
        let is_late = wrong.first().is_some_and(|first| !first.class.is_empty());
        let spoken = wrong.first().filter(|_| is_late).map_or("All on time", |first| &first.spoken);
        let class = wrong.first().map_or("", |first| first.class);
        let (first, others) = wrong.split_at(usize::from(is_late));
        html! {
            p.sr #announce role="status" { (spoken) }
            section.now.(class) #now {
                @if let Some(first) = first.first() {
                    h1 { (first.text) }
                    @if !first.more.is_empty() { p { (first.more) } }
                    p.row { @for (path, text) in &first.links { a.button href=(path) { (text) } " " } }
                } @else {
                    h1 { "All on time" }
                }
                @if !others.is_empty() {
                    ul.problems aria-label="Other problems" {
                        @for one in others {
                            li { span { (one.text) } @for (path, text) in &one.links { " " a href=(path) { (text) } } }
                        }
                        @if more > 0 { li { "And " (more) " more" } }
                    }
                }
            }
        }
    }

    /// Everything that is wrong, the worst first.
    fn wrong(&self) -> Vec<Wrong> {
        let (seen, now_ms) = (&self.outlook.seen, self.now_ms());
        let mut wrong: Vec<Wrong> = self
            .late()
            .map(|(counts, late)| late_queue(counts, late, self.caller().queues.is_some()))
            .collect();
        let waiting = |counts: &&QueueCounts| counts.scheduled + counts.ready + counts.blocked > 0;
        let own =
            || seen.counts.queues.iter().filter(|counts| self.caller().check_queue(&counts.queue).is_ok());
        if wrong.is_empty()
            && own().any(|counts| waiting(&counts) || counts.running > 0)
            && serving(&seen.sessions, now_ms).next().is_none()
        {
            wrong.push(Wrong {
                class: "late",
                text: html! { "No runner is live: start one with " code { "hourhand run" } },
                more: String::new(),
                spoken: "No runner is live".to_owned(),
                links: Vec::new(),
            });
        }
        if self.caller().queues.is_none() {
            wrong.extend(broken_modules(seen).into_iter().map(|((kind, error), runners)| Wrong {
                class: "",
                text: html! {
                    b { (kind) } " doesn’t load on "
                    @if runners.len() == 1 { (runners[0]) } @else { (runners.len()) " runners" }
                    ": " (error)
                },
                more: String::new(),
                spoken: String::new(),
                links: vec![("/handlers".to_owned(), "Show the handlers")],
            }));
            wrong.extend(self.outlook.failing().map(|(kind, failed, all)| Wrong {
                class: "",
                text: html! { b { (kind) } ": " (number(failed)) " of " (number(all)) " attempts failed in the last " (LATELY) " minutes" },
                more: String::new(),
                spoken: String::new(),
                links: vec![(link("/jobs", &[("kind", kind)]), "Show its jobs")],
            }));
        }
        let paused = own().filter(|counts| counts.paused && counts.overdue == 0).filter(waiting);
        wrong.extend(paused.map(|counts| Wrong {
            class: "",
            text: html! { b { (counts.queue) } " is paused, with " (jobs(counts.scheduled + counts.ready + counts.blocked)) " waiting" },
            more: String::new(),
            spoken: String::new(),
            links: vec![(format!("#queue-{}", counts.queue), "Go to the queue")],
        }));
        wrong
    }

    fn queues(&self) -> Markup {
        let counts = &self.outlook.seen.counts;
        let own = |place: &&usize| self.caller().check_queue(&counts.queues[**place].queue).is_ok();
        let mut places: Vec<usize> = self.outlook.order.iter().filter(own).copied().collect();
        let more = places.len().saturating_sub(QUEUES_MAX);
        places.truncate(QUEUES_MAX);
        // In order of name: a button stays where it is.
        places.sort_unstable();
        html! {
            section #queues {
                h2 { "Queues" }
                table.cards {
                    thead {
                        tr {
                            th scope="col" { "Queue" } th scope="col" { "State" }
                            th.n scope="col" { "Waiting" } th.n scope="col" { "Due now" }
                            th.n scope="col" { "Running" } th.n scope="col" { "Dead" }
                            th.n scope="col" { "Completed/min" } th scope="col" { "Next or oldest due" }
                            th scope="col" { span.sr { "Actions" } }
                        }
                    }
                    tbody { @for place in places { (self.queue(place)) } }
                }
                @if more > 0 || counts.left_out {
                    p.dim {
                        @if more > 0 { "And " (number(more as u64)) " more, which need less attention. " }
                        code { "hourhand queue list" } " lists all."
                    }
                }
            }
        }
    }

    fn queue(&self, place: usize) -> Markup {
        let counts = &self.outlook.seen.counts.queues[place];
        let (queue, name) = (&counts.queue, counts.queue.as_str());
        let late = self.outlook.late.iter().find(|late| late.queue == place);
        let (class, state) = match late {
            _ if counts.paused => ("late", "paused".to_owned()),
            Some(late) => ("late", format!("late by {}", span(late.by))),
            None => ("dim", "on time".to_owned()),
        };
        let due = counts.oldest_due_ms.map(|due_ms| {
            let what = if due_ms > self.now_ms() { "next" } else { "oldest" };
            format!("{what} {}", from_now(due_ms, self.now_ms()))
        });
        let per_minute = self.outlook.completed_per_minute(place);
        let (action, label) = if counts.paused { ("resume", "Resume") } else { ("pause", "Pause") };
        html! {
            tr id=(format!("queue-{queue}")) {
                th scope="row" { a.name href=(link("/jobs", &[("queue", name)])) { (queue) } }
                td.when.(class) { (state) }
                (count("waiting", counts.scheduled + counts.ready + counts.blocked))
                (count("due now", counts.ready))
                (count("running", counts.running))
                @if counts.dead > 0 {
                    td.n data-label="dead" { a href=(self.dead_link("queue", name)) { (number(counts.dead)) } }
                } @else {
                    (count("dead", 0))
                }
                @match per_minute {
                    Some(per_minute) => (count("per minute", per_minute)),
                    None => td.n.zero data-label="per minute" { "–" },
                }
                td.when { (due.unwrap_or_default()) }
                td.act.corner {
                    @if self.caller().may(Role::Admin) {
                        form method="post" action="/" {
                            input type="hidden" name="form" value=(self.viewer.form_key);
                            input type="hidden" name="queue" value=(name);
                            button.small name="action" value=(action) aria-label=(format!("{label} {queue}")) { (label) }
                        }
                    }
                }
            }
        }
    }

    fn runners(&self) -> Markup {
        let (seen, now_ms) = (&self.outlook.seen, self.now_ms());
        let takes = |session: &&SessionSeen| {
            let (Some(own), Some(info)) = (&self.caller().queues, &session.info) else { return true };
            info.queues.is_empty() || info.queues.iter().any(|queue| own.contains(queue))
        };
        let mut sessions: Vec<&SessionSeen> = seen.sessions.iter().filter(takes).collect();
        sessions.sort_by_key(|session| (session.info.as_ref().map(|info| &info.name), &session.session));
        let more = sessions.len().saturating_sub(RUNNERS_MAX);
        let is_bound = self.caller().queues.is_some();
        html! {
            section #runners {
                h2 { "Runners" }
                @if sessions.is_empty() {
                    p.dim { "None. " code { "hourhand run" } " starts one." }
                } @else {
                    table.cards {
                        thead {
                            tr {
                                th scope="col" { "Runner" } th scope="col" { "Heartbeat" }
                                th scope="col" { "Slots in use" } @if !is_bound { th scope="col" { "Kinds" } } th scope="col" { "Version" }
                            }
                        }
                        tbody { @for session in sessions.iter().take(RUNNERS_MAX) { (runner(session, now_ms, is_bound)) } }
                    }
                    @if more > 0 { p.dim { "And " (more) " more." } }
                }
            }
        }
    }
}

fn late_queue(counts: &QueueCounts, late: &Late, is_bound: bool) -> Wrong {
    let queue = &counts.queue;
    let ready = ("/jobs", [("queue", queue.as_str()), ("state", "ready")]);
    let mut links = vec![(link(ready.0, &ready.1), "Show the late jobs")];
    if !is_bound && late.cause.as_ref().is_some_and(|(word, _)| *word == Delay::NoHandler) {
        links.insert(0, ("/handlers".to_owned(), "Show the handlers"));
    }
    let oldest = format!("The oldest job was due {} ago.", span(late.by));
    let (short, more) = match &late.cause {
        Some((word, why)) => (in_short(*word), format!("{}. {oldest}", why.trim_start_matches(TOO_SLOW))),
        None => ("", oldest),
    };
    Wrong {
        class: "late",
        text: html! { b { (queue) } ": " (jobs(counts.overdue)) " late" (short) },
        more,
        spoken: format!("{queue} is late"),
        links,
    }
}

/// The full cause repeats the short one here.
const TOO_SLOW: &str = "its runners are too slow: ";

/// The cause of late jobs, as the end of a sentence.
fn in_short(cause: Delay) -> &'static str {
    match cause {
        Delay::NoHandler => " because no runner serves it",
        Delay::NoRunner => " because no runner is live",
        Delay::PausedQueue => " because it is paused",
        Delay::FullRunners => " because its runners are full",
        Delay::Limit => " because it is at its limit",
        Delay::Failing => " because its attempts fail",
        Delay::TooSlow => " because its runners lag behind",
        _ => "",
    }
}

fn count(label: &str, count: u64) -> Markup {
    let class = if count == 0 { "n zero" } else { "n" };
    html! { td class=(class) data-label=(label) { (number(count)) } }
}

fn runner(seen: &SessionSeen, now_ms: u64, is_bound: bool) -> Markup {
    let Some(info) = &seen.info else { return html! {} };
    let beat = format!("{} ago", span(Duration::from_millis(now_ms.saturating_sub(seen.beat_ms))));
    let (class, beat) = match (is_live(seen, now_ms), info.stopping) {
        (false, _) => ("late", format!("lost, {beat}")),
        (true, true) => ("late", format!("stopping, {beat}")),
        (true, false) => ("dim", beat),
    };
    let kinds: Vec<&str> = info.kinds.iter().take(KINDS_SHOWN).map(Name::as_str).collect();
    let more = info.kinds.len().saturating_sub(KINDS_SHOWN);
    // Names of runners are for those who may see all queues.
    let name = if is_bound { "a runner" } else { &info.name };
    let slots = format!("Slots of {name} in use");
    html! {
        tr id=(format!("runner-{}", seen.session)) {
            th scope="row" { span.name { (name) } }
            td.when.(class) { (beat) }
            td.when data-label="slots" {
                span.slots { progress value=(info.running) max=(info.concurrency.max(1)) aria-label=(slots) {} }
                (info.running) " of " (info.concurrency)
            }
            @if !is_bound {
                td.long data-label="serves" { (kinds.join(", ")) @if more > 0 { " and " (more) " more" } }
            }
            td.dim data-label="version" { (info.version) }
        }
    }
}

/// What to do with an empty store. The commands use the same one.
fn first_steps(store_flags: &str) -> Markup {
    let steps = [
        ("Create a handler, the code that runs a job:", "hourhand handler new hello".to_owned()),
        (
            "Build it, and run it again after every change. Leave this running:",
            format!("hourhand dev hello {store_flags}"),
        ),
        (
            "In another terminal, enqueue a job that is due in 10 seconds:",
            format!("hourhand enqueue hello '{{\"name\": \"Ada\"}}' --delay 10s {store_flags}"),
        ),
    ];
    html! {
        section.plain #now {
            h1 { "No jobs yet" }
            p { "Three commands lead to the first one:" }
            ol.steps {
                @for (place, (what, command)) in (1..).zip(steps) {
                    li {
                        p { (what) }
                        div.command {
                            pre.box id=(format!("command-{place}")) { (command) }
                            button type="button" data-copy=(format!("#command-{place}"))
                                aria-label=(format!("Copy command {place}")) hidden { "Copy" }
                        }
                    }
                }
            }
            p.dim { "This page shows the job as soon as it is there." }
        }
    }
}
