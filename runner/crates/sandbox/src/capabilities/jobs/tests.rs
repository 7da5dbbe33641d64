//! Tests of the jobs that an attempt enqueues.

use std::sync::Arc;

use hourhand_core::clock;
use hourhand_core::effects::{CHILDREN_LANES_MAX, META_DEPTH, META_PARENT};
use hourhand_core::job::{DELAY_MS_MAX, DueTime, NewJob};

use super::{AttemptId, ChildJobBuffer};
use crate::GuestJob;
use crate::attempt::bindings::hourhand::job::jobs;
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::grants::EnqueueGrant;

fn parent(meta: &[(&str, &str)]) -> GuestJob {
    GuestJob {
        id: "7".to_owned(),
        kind: "report".to_owned(),
        queue: "nightly".to_owned(),
        meta: meta
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect(),
        facts: vec![("traceparent".to_owned(), "00-1-2-01".to_owned())],
        attempt_id: AttemptId {
            record: 42,
            session: Arc::from("s1"),
            token: 3,
        },
        ..GuestJob::default()
    }
}

fn grant(kinds: &[&str]) -> EnqueueGrant {
    let kinds = kinds.iter().map(|kind| (*kind).to_owned()).collect();
    EnqueueGrant {
        kinds,
        jobs_max: 3,
        depth_max: 2,
    }
}

fn child(kind: &str) -> jobs::NewJob {
    jobs::NewJob {
        kind: kind.to_owned(),
        queue: None,
        id: None,
        priority: jobs::Priority::Normal,
        due: jobs::Due::In(5),
        max_attempts: None,
        timeout_ms: None,
        meta: Vec::new(),
        payload: b"{}".to_vec(),
    }
}

fn text(refusal: &Refusal) -> &str {
    match refusal {
        Refusal::Denied(t) | Refusal::Limit(t) | Refusal::Invalid(t) | Refusal::Unavailable(t) => t,
    }
}

#[test]
fn a_guest_cannot_override_the_parent_and_depth_of_a_child() {
    let mut children =
        ChildJobBuffer::for_parent(&parent(&[(META_DEPTH, "nonsense"), (META_DEPTH, "1")]));
    let lying = jobs::NewJob {
        meta: vec![
            ("a".to_owned(), "b".to_owned()),
            (META_DEPTH.to_owned(), "0".to_owned()),
            (META_PARENT.to_owned(), "x/y".to_owned()),
            ("hourhand.awaited".to_owned(), "1".to_owned()),
        ],
        ..child("part")
    };
    children
        .add(lying, &grant(&["part"]), "report.toml")
        .unwrap();

    let jobs = children.into_jobs();
    let meta: Vec<_> = jobs[0]
        .meta
        .iter()
        .map(|(k, v)| (k.as_str(), v.as_str()))
        .collect();
    assert_eq!(
        meta,
        [("a", "b"), (META_DEPTH, "2"), (META_PARENT, "nightly/7")]
    );
    assert_eq!(jobs[0].traceparent.as_deref(), Some("00-1-2-01"));
    assert_eq!(jobs[0].source, "job:report/7");
    assert_eq!(
        (jobs[0].queue.as_str(), jobs[0].due),
        ("part", DueTime::In(5))
    );
}

#[test]
fn generated_ids_depend_only_on_the_run() {
    let ids = |token: u64| {
        let mut job = parent(&[]);
        job.attempt_id.token = token;
        let mut children = ChildJobBuffer::for_parent(&job);
        let mut add = || children.add(child("part"), &grant(&["part"]), "m").unwrap();
        [add(), add()]
    };

    let first = ids(3);
    assert_eq!(first, ids(3));
    assert!(
        first[0].starts_with("42-") && first[0].ends_with("-0") && first[1].ends_with("-1"),
        "{first:?}"
    );
    assert!(ids(4).iter().all(|id| !first.contains(id)));
}

#[test]
fn refused_jobs_get_their_reason_and_are_not_buffered() {
    let mut children = ChildJobBuffer::for_parent(&parent(&[]));
    let grant = grant(&["part", "mail.*"]);
    let mut add = |job| children.add(job, &grant, "report.toml");

    let denied = add(child("other")).unwrap_err();
    assert!(matches!(denied, Refusal::Denied(_)));
    assert!(
        text(&denied).ends_with(r#"report.toml: [allow] enqueue = ["part", "mail.*", "other"]"#),
        "{}",
        text(&denied)
    );

    assert!(matches!(add(child("no name")), Err(Refusal::Invalid(_))));
    let large = jobs::NewJob {
        payload: vec![0; (1 << 20) + 1],
        ..child("part")
    };
    assert!(matches!(add(large), Err(Refusal::Invalid(_))));
    for due in [
        jobs::Due::At(clock::wall_ms() + DELAY_MS_MAX),
        jobs::Due::In(u64::MAX),
        jobs::Due::At(u64::MAX),
    ] {
        assert!(
            matches!(
                add(jobs::NewJob {
                    due,
                    ..child("part")
                }),
                Err(Refusal::Invalid(_))
            ),
            "{due:?}"
        );
    }

    for _ in 0..3 {
        add(child("mail.now")).unwrap();
    }
    let refusal = add(child("part")).unwrap_err();
    assert!(matches!(refusal, Refusal::Limit(_)) && text(&refusal).contains("at most 3 jobs"));
    assert_eq!(
        children.into_jobs().len(),
        3,
        "what was refused is not among them"
    );
}

#[test]
fn a_job_beyond_the_depth_limit_is_refused() {
    let mut children = ChildJobBuffer::for_parent(&parent(&[(META_DEPTH, "2")]));
    let refusal = children
        .add(child("part"), &grant(&["part"]), "report.toml")
        .unwrap_err();
    assert!(matches!(refusal, Refusal::Limit(_)), "{}", text(&refusal));
}

#[test]
fn reusing_the_own_or_the_parent_id_keeps_the_depth() {
    let mut children =
        ChildJobBuffer::for_parent(&parent(&[(META_DEPTH, "2"), (META_PARENT, "part/p")]));
    let mut add = |queue: &str, id: &str| {
        let job = jobs::NewJob {
            queue: Some(queue.to_owned()),
            id: Some(id.to_owned()),
            ..child("part")
        };
        children.add(job, &grant(&["part"]), "m")
    };

    add("nightly", "7").unwrap();
    add("part", "p").unwrap();
    assert!(
        matches!(add("part", "7"), Err(Refusal::Limit(_))),
        "another queue, another job"
    );

    let jobs = children.into_jobs();
    let depth = |job: &NewJob| {
        job.meta
            .iter()
            .find(|(key, _)| key == META_DEPTH)
            .unwrap()
            .1
            .clone()
    };
    assert_eq!(jobs.iter().map(depth).collect::<Vec<_>>(), ["2", "2"]);
}

#[test]
fn queues_are_bounded() {
    let mut children = ChildJobBuffer::for_parent(&parent(&[]));
    let grant = EnqueueGrant {
        jobs_max: 1_000,
        ..grant(&["*"])
    };
    let mut add = |queue: usize| {
        children.add(
            jobs::NewJob {
                queue: Some(format!("q{queue}")),
                ..child("part")
            },
            &grant,
            "m",
        )
    };

    for queue in 0..CHILDREN_LANES_MAX {
        add(queue).unwrap();
    }
    assert!(matches!(add(CHILDREN_LANES_MAX), Err(Refusal::Limit(_))));
    add(7).unwrap();
}

#[test]
fn payloads_together_are_bounded() {
    let mut children = ChildJobBuffer::for_parent(&parent(&[]));
    let grant = EnqueueGrant {
        jobs_max: 100,
        ..grant(&["*"])
    };
    let large = || jobs::NewJob {
        payload: vec![0; 1 << 20],
        ..child("part")
    };

    for _ in 0..4 {
        children.add(large(), &grant, "m").unwrap();
    }
    assert!(matches!(
        children.add(large(), &grant, "m"),
        Err(Refusal::Limit(_))
    ));
}
