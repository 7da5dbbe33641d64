//! Computes a handler's grants: its manifest's `[allow]`, narrowed by the operator's limits and by what the module requests.

use hourhand_core::effects::CHILDREN_MAX;
use hourhand_sandbox::grants::{
    DirGrant, EnqueueGrant, Grants, HttpGrant, Injection, Origin, SecretGrant, SecretText, StateGrant,
    common, kind_covers,
};
use hourhand_util::document::{units_of_bytes, units_of_ms};

use super::effective::Layers;
use super::{Allow, EnvValue, SecretAsk};

/// The default limits of a state bucket: entries and bytes.
const STATE_DEFAULT: (u64, u64) = (10_000, 16 << 20);
/// The default enqueue limits: jobs per attempt, and chain depth.
const ENQUEUE_DEFAULT: (u32, u32) = (1_000, 10);

impl Layers<'_> {
    pub(crate) fn grants(&mut self, allow: &Allow) -> Grants {
        let http = self.http(allow);
        let grants = Grants {
            env: self.env(allow),
            secrets: allow.secrets.iter().filter_map(|ask| self.secret(ask, &http)).collect(),
            state: self.state(allow),
            enqueue: self.enqueue(allow),
            dirs: allow.dirs.iter().filter(|dir| self.dir(dir)).cloned().collect(),
            http,
        };
        for name in self.asks.secrets.iter().flatten() {
            if !allow.secrets.iter().any(|ask| ask.name == *name) {
                self.ungranted("allow.secrets", &format!("the secret {name}"));
            }
        }
        grants
    }

    fn http(&mut self, allow: &Allow) -> HttpGrant {
        let (limits, asks) = (&self.operator.limits, self.asks);
        let of_operator = limits.allow.http.as_deref();
        let targets =
            self.narrowed("http", &allow.http, of_operator, asks.http.as_deref(), Origin::covers, |target| {
                target.to_string()
            });
        let (default, asked, cap) = (HttpGrant::default(), allow.http_limits, limits.allow.http_limits);
        let key = |key| format!("allow.http_limits.{key}");
        HttpGrant {
            allow: targets,
            private: limits.private.clone(),
            requests_max: self.count(&key("requests"), asked.requests, default.requests_max, cap.requests),
            connections_max: self.count(
                &key("connections"),
                asked.connections,
                default.connections_max,
                cap.connections,
            ),
            sent_bytes_max: self.limit(
                &key("sent"),
                asked.sent_bytes,
                default.sent_bytes_max,
                cap.sent_bytes,
                units_of_bytes,
            ),
            received_bytes_max: self.limit(
                &key("received"),
                asked.received_bytes,
                default.received_bytes_max,
                cap.received_bytes,
                units_of_bytes,
            ),
            timeout_ms: self.limit(
                &key("timeout"),
                asked.timeout_ms,
                default.timeout_ms,
                cap.timeout_ms,
                units_of_ms,
            ),
        }
    }

    /// The entries that the manifest grants, the operator allows and the module requests. Adds notes for entries that
    /// the operator excludes or the manifest lacks. `what` formats a requested entry for its note.
    fn narrowed<T: Clone + PartialEq + ToString>(
        &mut self,
        key: &str,
        granted: &[T],
        of_operator: Option<&[T]>,
        asked: Option<&[T]>,
        covers: fn(&T, &T) -> bool,
        what: fn(&T) -> String,
    ) -> Vec<T> {
        let mut entries = granted.to_vec();
        if let Some(of_operator) = of_operator {
            for entry in granted {
                let left = common(std::slice::from_ref(entry), of_operator, covers);
                if left != [entry.clone()] {
                    let (entry, left) = (entry.to_string(), narrowed_to(&left));
                    self.note(format!("allow.{key}: {entry} is not allowed by [ceiling.allow] {key}{left}"));
                }
            }
            entries = common(&entries, of_operator, covers);
        }
        if let Some(asked) = asked {
            for entry in asked {
                if common(granted, std::slice::from_ref(entry), covers).is_empty() {
                    self.ungranted(&format!("allow.{key}"), &what(entry));
                }
            }
            entries = common(&entries, asked, covers);
        }
        entries
    }

    fn env(&mut self, allow: &Allow) -> Vec<(String, String)> {
        let mut env = Vec::new();
        for ask in &allow.env {
            let name = &ask.name;
            if self.asks.env.as_ref().is_some_and(|asked| !asked.contains(name)) {
                continue;
            }
            match &ask.value {
                EnvValue::Text(text) => env.push((name.clone(), text.clone())),
                EnvValue::Runner(from) if !self.operator.limits.env.contains(from) => {
                    self.note(format!(
                        "allow.env.{name}: {from} is not passed through: [ceiling] env does not list it"
                    ));
                }
                EnvValue::Runner(from) => match self.operator.environment.get(from) {
                    Some(text) => env.push((name.clone(), text.clone())),
                    None => {
                        self.note(format!("allow.env.{name}: {from} is not set in the runner's environment"))
                    }
                },
            }
        }
        for name in self.asks.env.iter().flatten() {
            if !allow.env.iter().any(|ask| ask.name == *name) {
                self.ungranted("allow.env", &format!("the variable {name}"));
            }
        }
        env
    }

    fn secret(&mut self, ask: &SecretAsk, http: &HttpGrant) -> Option<SecretGrant> {
        let name = &ask.name;
        let stand_in = self.operator.stands_in.then(|| SecretText::stand_in(name));
        let value = self.operator.secrets.get(name).map(|value| value.clone().or_else(|| stand_in.clone()));
        let Some(value) = value.or_else(|| stand_in.map(Some)) else {
            let there: Vec<&str> = self.operator.secrets.keys().map(String::as_str).collect();
            let there = if there.is_empty() { "it has none".to_owned() } else { there.join(", ") };
            self.problems.push(format!(
                "{}: expected one of the operator's secrets, which [secrets] in hourhand.toml names ({there}), got {name}",
                ask.origin
            ));
            return None;
        };
        let of_operator = self.operator.limits.allow.secrets.as_ref();
        if of_operator.is_some_and(|allowed| !allowed.contains(name)) {
            self.note(format!("allow.secrets: {name} is not allowed by [ceiling.allow] secrets"));
            return None;
        }
        if self.asks.secrets.as_ref().is_some_and(|asked| !asked.contains(name)) {
            return None;
        }
        if let Some(SecretText(text)) = &value
            && !ask.injections.is_empty()
            && !text.bytes().all(|b| b == b'\t' || (b' '..=b'~').contains(&b))
        {
            self.problems.push(format!(
                "{}: expected a secret of printable ASCII, which a header can carry, got one with other characters",
                ask.origin
            ));
            return None;
        }
        let mut injections = Vec::new();
        for injection in &ask.injections {
            // A target that is no longer allowed needs no secret.
            for to in common(std::slice::from_ref(&injection.to), &http.allow, Origin::covers) {
                injections.push(Injection { to, ..injection.clone() });
            }
        }
        let value = value.unwrap_or_else(|| SecretText(String::new()));
        let useful = ask.readable || !injections.is_empty();
        useful.then(|| SecretGrant { name: name.clone(), value, readable: ask.readable, injections })
    }

    fn state(&mut self, allow: &Allow) -> Option<StateGrant> {
        let Some(ask) = &allow.state else {
            if self.asks.state == Some(true) {
                self.ungranted("allow.state", "state");
            }
            return None;
        };
        let (granted, entries_cap, bytes_cap) =
            self.operator.limits.allow.state.unwrap_or((true, None, None));
        if !granted {
            self.note("allow.state: [ceiling.allow] state forbids it".to_owned());
            return None;
        }
        if self.asks.state == Some(false) {
            return None;
        }
        let (entries, bytes) = STATE_DEFAULT;
        Some(StateGrant {
            bucket: ask.bucket.clone().unwrap_or_else(|| self.kind.clone()),
            entries_max: self
                .limit("allow.state.entries", ask.entries, entries, entries_cap, |n| n.to_string()),
            bytes_max: self.limit("allow.state.bytes", ask.bytes, bytes, bytes_cap, units_of_bytes),
        })
    }

    fn enqueue(&mut self, allow: &Allow) -> Option<EnqueueGrant> {
        let granted: &[String] = allow.enqueue.as_ref().map_or(&[], |ask| &ask.kinds);
        let (cap, asked) = (self.operator.limits.allow.enqueue.as_ref(), self.asks.enqueue.as_deref());
        let of_operator = cap.map(|cap| cap.kinds.as_slice());
        let covers = |a: &String, b: &String| kind_covers(a, b);
        let kinds =
            self.narrowed("enqueue", granted, of_operator, asked, covers, |kind| format!("enqueuing {kind}"));
        let ask = allow.enqueue.as_ref().filter(|_| !kinds.is_empty())?;
        let (jobs, depth) = ENQUEUE_DEFAULT;
        let jobs = self.count("allow.enqueue.jobs", ask.jobs, jobs, cap.and_then(|cap| cap.jobs));
        Some(EnqueueGrant {
            kinds,
            jobs_max: jobs.min(CHILDREN_MAX as u32),
            depth_max: self.count("allow.enqueue.depth", ask.depth, depth, cap.and_then(|cap| cap.depth)),
        })
    }

    /// Whether the directory is one that the operator lists, or below one.
    fn dir(&mut self, dir: &DirGrant) -> bool {
        let is_listed = self.operator.limits.dirs.iter().any(|top| dir.host.starts_with(top));
        if !is_listed {
            self.note(format!(
                "allow.dirs: {} is not granted: [ceiling] dirs lists neither it nor a directory above it",
                dir.host.display()
            ));
        }
        is_listed
    }
}

fn narrowed_to<T: ToString>(left: &[T]) -> String {
    let left: Vec<String> = left.iter().map(ToString::to_string).collect();
    if left.is_empty() { String::new() } else { format!(", which leaves {}", left.join(", ")) }
}
