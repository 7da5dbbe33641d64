//! A run of the fixture `saga` as a seed draws it, with the rows and the result that it must leave.

use serde_json::{Value, json};

use crate::steps::{event, saga};
use hourhand_harness::random::SeededRng;

#[derive(Default)]
pub struct Plan {
    pub id: String,
    pub job: Value,
    /// The last one lets the run end. Until then, no `job retry` can begin a second life.
    pub events: Vec<Value>,
    /// The rows of its steps and children, in order.
    pub marks: Vec<String>,
    /// The ids of the jobs that its steps enqueue. Each writes one row.
    pub follow_ups: Vec<String>,
    /// Its result, with `null` for an event that races its timeout.
    pub values: Vec<Value>,
}

fn insert(run: &str, mark: &str) -> String {
    format!("insert into marks (run, mark) values ('{run}', '{mark}')")
}

impl Plan {
    pub fn draw(number: usize, rng: &mut SeededRng) -> Self {
        let mut plan = Self {
            id: format!("r{number}"),
            ..Self::default()
        };
        let mut actions =
            Vec::from_iter((0..rng.in_range(3..=8)).map(|n| plan.action(&format!("a{n}"), rng)));
        actions.push(plan.wait("end", rng));
        plan.job = saga(&plan.id, actions);
        plan.job["max_attempts"] = json!(10);
        if rng.percent(25) {
            plan.job["ordering_key"] = json!("o");
        }
        plan
    }

    fn action(&mut self, name: &str, rng: &mut SeededRng) -> Value {
        let ms = rng.in_range(1..=60);
        match rng.below(8) {
            0 => {
                self.values.push(Value::Null);
                json!({"sleep": name, "ms": ms})
            }
            1 => self.wait(name, rng),
            2 => {
                self.values.push(Value::Null);
                self.events.push(event(&self.id, name, "raced"));
                // If both branches ran, their row would be there twice.
                let then = self.step(name, rng);
                let mut otherwise = then.clone();
                otherwise["step"] = json!("else");
                json!({"wait": name, "ms": 5 * ms, "then": [then], "else": [otherwise]})
            }
            3 => {
                let numbers = 0..rng.below(4);
                self.marks.extend(numbers.clone().map(|_| name.to_owned()));
                self.values
                    .push(numbers.clone().map(|n| json!({"result": n})).collect());
                let child = |n| json!({"payload": [{"sql": insert(&self.id, name), "value": n}]});
                json!({"call": name, "children": Vec::from_iter(numbers.map(child))})
            }
            4 => {
                self.values.push(json!({"failed": "as it was told"}));
                let undo = self.step(name, rng);
                json!({"step": name, "sql": insert(&self.id, "undone"), "fail_for_good": true, "catch": [undo]})
            }
            _ => self.step(name, rng),
        }
    }

    fn wait(&mut self, name: &str, rng: &mut SeededRng) -> Value {
        self.values.push(json!(self.id));
        self.events.push(event(&self.id, name, self.id.clone()));
        json!({"wait": name, "then": [self.step(name, rng)]})
    }

    /// Names repeat, and some steps fail once after their statement.
    fn step(&mut self, mark: &str, rng: &mut SeededRng) -> Value {
        self.marks.push(mark.to_owned());
        self.values.push(json!(mark));
        let mut step = json!({
            "step": format!("s{}", rng.below(3)), "sql": insert(&self.id, mark), "value": mark,
            "fail": u32::from(rng.percent(20)), "nap_ms": rng.below(8),
        });
        if rng.percent(25) {
            let id = format!("{}-{mark}", self.id);
            step["enqueue"] = json!({"id": id, "payload": [{"sql": insert(&id, mark)}]});
            self.follow_ups.push(id);
        }
        step
    }
}
