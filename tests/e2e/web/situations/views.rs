//! Reads the five views, and compares each with the table.

use std::collections::BTreeMap;

use serde_json::Value;

use super::LONG;
use super::table::{Alert, Situation, Wanted};
use hourhand_harness::servers::mock_http::MockHttpServer;
use hourhand_harness::waiting::poll;

/// A problem, as a view shows it.
#[derive(Debug)]
pub struct Shown {
    state: String,
    cause: String,
    facts: Facts,
}

#[derive(Debug)]
enum Facts {
    /// Metrics have no advice.
    Fields {
        about: String,
        size: u64,
        advice: Option<String>,
    },
    Text(String),
}

impl Shown {
    fn is(&self, wanted: &Wanted) -> bool {
        (&*self.state, &*self.cause) == (wanted.state, wanted.cause)
            && match &self.facts {
                Facts::Fields {
                    about,
                    size,
                    advice,
                } => {
                    about == wanted.about
                        && wanted.sizes.contains(size)
                        && advice
                            .as_ref()
                            .is_none_or(|advice| advice.contains(wanted.words))
                }
                Facts::Text(text) => {
                    let is_size =
                        |word: &str| word.parse().is_ok_and(|size| wanted.sizes.contains(&size));
                    // The summary of a broken thing has no number: its size counts runners, which its detail names.
                    let has_size =
                        wanted.state == "broken" || wanted.sizes == [1] || words(text).any(is_size);
                    has_size && names(text, wanted.about)
                }
            }
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric())
}

fn names(text: &str, about: &str) -> bool {
    about.is_empty() || words(text).chain(text.split(' ')).any(|word| word == about)
}

/// The problems of these situations, each with the name of its situation.
pub fn wanted<'a>(
    situations: impl IntoIterator<Item = &'a Situation>,
) -> Vec<(&'static str, &'a Wanted)> {
    situations
        .into_iter()
        .flat_map(|one| one.problems.iter().map(|problem| (one.name, problem)))
        .collect()
}

/// Waits until a view shows these problems, and no other.
#[track_caller]
pub fn shows(view: &str, wanted: &[(&str, &Wanted)], mut read: impl FnMut() -> Vec<Shown>) {
    settles(view, || {
        let (mut shown, mut wrong) = (read(), Vec::new());
        for (name, wanted) in wanted {
            match shown.iter().position(|one| one.is(wanted)) {
                Some(place) => drop(shown.remove(place)),
                None => wrong.push(format!("{name}: lacks {wanted:?}")),
            }
        }
        wrong.extend(shown.iter().map(|one| format!("in no situation: {one:?}")));
        wrong
    });
}

/// Waits until nothing is wrong.
#[track_caller]
pub fn settles(view: &str, mut look: impl FnMut() -> Vec<String>) {
    let mut wrong = Vec::new();
    poll(LONG, || {
        wrong = look();
        wrong.is_empty().then_some(())
    });
    assert!(wrong.is_empty(), "{view}:\n{}", wrong.join("\n"));
}

/// The key `problems` of `stats` or `doctor`.
pub fn of_json(answer: &Value) -> Vec<Shown> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let shown = |problem: &Value| {
        assert!(!text(&problem["summary"]).is_empty(), "{problem}");
        assert!(
            problem["state"] == "waiting" || !text(&problem["next_step"]).is_empty(),
            "{problem}"
        );
        let about = text(
            &problem[if problem["queue"].is_null() {
                "name"
            } else {
                "queue"
            }],
        );
        let advice = Some(format!(
            "{}\n{}",
            text(&problem["detail"]),
            text(&problem["next_step"])
        ));
        let facts = Facts::Fields {
            about,
            size: problem["size"].as_u64().expect("a size"),
            advice,
        };
        Shown {
            state: text(&problem["state"]),
            cause: text(&problem["cause"]),
            facts,
        }
    };
    answer["problems"]
        .as_array()
        .unwrap_or_else(|| panic!("no problems in {answer}"))
        .iter()
        .map(shown)
        .collect()
}

/// The value of the first attribute or label with this name.
fn quoted(text: &str, name: &str) -> String {
    let rest = text
        .split_once(&format!("{name}=\""))
        .unwrap_or_else(|| panic!("no {name} in {text}"))
        .1;
    rest.split('"').next().unwrap_or_default().to_owned()
}

/// The overview, or an event of its stream.
pub fn of_html(html: &str) -> Vec<Shown> {
    let shown = |(at, _)| {
        let item = html[at..]
            .split("</li>")
            .next()
            .and_then(|rest| rest.split("</p>").next())
            .unwrap_or_default();
        let text = item
            .split('<')
            .filter_map(|part| Some(part.split_once('>')?.1))
            .collect::<Vec<_>>()
            .join(" ");
        Shown {
            state: quoted(item, "data-state"),
            cause: quoted(item, "data-cause"),
            facts: Facts::Text(text),
        }
    };
    let shown: Vec<Shown> = html.match_indices("data-state=").map(shown).collect();
    let is_well = shown
        .iter()
        .all(|one| one.state == "waiting" && one.cause != "expired" && !has_waited_a_minute(one));
    assert_eq!(html.contains("All on time"), is_well, "{html}");
    shown
}

/// Whether the sentence of a problem that waits on purpose has an age of 60 s or more.
fn has_waited_a_minute(problem: &Shown) -> bool {
    let Facts::Text(text) = &problem.facts else {
        return false;
    };
    let Some((_, age)) = text.split_once(", for ") else {
        return false;
    };

    let words = Vec::from_iter(age.split_whitespace().take(2));
    words[1] != "s" || words[0].parse::<u64>().expect("seconds") >= 60
}

/// The series of a metric, each with its labels.
pub fn series<'a>(page: &'a str, metric: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    page.lines().filter_map(move |line| {
        let (labels, value) = line
            .strip_prefix(metric)?
            .strip_prefix('{')?
            .rsplit_once("} ")?;
        Some((labels, value.parse().expect("a number")))
    })
}

/// The text of `/metrics`.
pub fn of_metrics(page: &str) -> Vec<Shown> {
    let shown = |(labels, size): (&str, f64)| {
        let about = Some(quoted(labels, "queue")).filter(|queue| !queue.is_empty());
        let facts = Facts::Fields {
            about: about.unwrap_or_else(|| quoted(labels, "name")),
            size: size as u64,
            advice: None,
        };
        Shown {
            state: quoted(labels, "state"),
            cause: quoted(labels, "cause"),
            facts,
        }
    };
    let shown: Vec<Shown> = series(page, "hourhand_problem_size").map(shown).collect();
    let counts: Vec<_> = series(page, "hourhand_problems").collect();
    assert_eq!(counts.len(), 6, "{page}");
    for (labels, count) in counts {
        let state = quoted(labels, "state");
        assert_eq!(
            shown.iter().filter(|one| one.state == state).count(),
            count as usize,
            "{page}"
        );
    }
    shown
}

/// Whether a message of the webhook is the alert for a problem.
fn is_alert(message: &Value, wanted: &Wanted) -> bool {
    let (alert, is_urgent) = match wanted.alert {
        Alert::Silent => return false,
        Alert::Calm(alert) => (alert, false),
        Alert::Urgent(alert) => (alert, true),
    };
    (message["alert"] == alert && message["urgent"] == is_urgent)
        && (message["state"] == wanted.state && message["cause"] == wanted.cause)
        && message["size"].as_u64().is_some_and(|size| wanted.sizes.contains(&size))
        && message["next_step"].as_str().is_some_and(|step| !step.is_empty())
        // The text of an alert has no links.
        && names(message["text"].as_str().expect("a text"), &wanted.about.replace("://", "[:]//"))
}

pub fn messages(webhook: &MockHttpServer) -> Vec<Value> {
    webhook
        .requests()
        .iter()
        .map(|call| serde_json::from_slice(&call.body).expect("JSON"))
        .collect()
}

/// Waits until the open alerts are those of these problems.
#[track_caller]
pub fn alerts_are_open(webhook: &MockHttpServer, wanted: &[(&str, &Wanted)]) {
    settles("alerts", || {
        let mut open: BTreeMap<String, Value> = messages(webhook)
            .into_iter()
            .map(|message| (message["key"].to_string(), message))
            .collect();
        open.retain(|_, message| message["status"] != "resolved");
        let mut wrong = Vec::new();
        for (name, wanted) in wanted
            .iter()
            .filter(|(_, wanted)| wanted.alert != Alert::Silent)
        {
            if open
                .extract_if(.., |_, message| is_alert(message, wanted))
                .next()
                .is_none()
            {
                wrong.push(format!("{name}: lacks {wanted:?}"));
            }
        }
        wrong.extend(
            open.values()
                .map(|message| format!("in no situation: {message}")),
        );
        wrong
    });
}

/// Fails if any alert has ever fired, except for these problems, and for stalls of the queues in `moving`.
#[track_caller]
pub fn no_other_alert_came(webhook: &MockHttpServer, wanted: &[(&str, &Wanted)], moving: &[&str]) {
    for message in messages(webhook)
        .iter()
        .filter(|message| message["status"] != "resolved")
    {
        let is_moving = |field: &str| moving.iter().any(|name| message[field] == *name);
        // If a wave of failures is late, only the retries of the last wave are left to report.
        let is_stall = message["alert"] == "overdue" && is_moving("queue")
            || message["cause"] == "retrying" && is_moving("kind");
        assert!(
            is_stall || wanted.iter().any(|(_, wanted)| is_alert(message, wanted)),
            "{message}"
        );
    }
}
