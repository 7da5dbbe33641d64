//! The parts that pages are made of.

pub(crate) mod attempts;
pub(crate) mod badges;
mod chart_frame;
pub(crate) mod charts;
pub(crate) mod confirmation;
pub(crate) mod content;
pub(crate) mod due_chart;
pub(crate) mod fields;
pub(crate) mod json_tree;
pub(crate) mod layout;
pub(crate) mod marks;
pub(crate) mod markup;
pub(crate) mod related;
pub(crate) mod steps;
pub(crate) mod text;
pub(crate) mod timeline;
