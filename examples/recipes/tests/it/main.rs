//! Runs each recipe, and checks its result under the fault that it is about.

mod saga;
