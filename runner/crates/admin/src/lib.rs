//! The actions of operators, and the JSON of their answers. Commands, the API and the dashboard share them.

pub mod json;
pub mod operate;
