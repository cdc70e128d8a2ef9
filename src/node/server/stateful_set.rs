//! `--replicas-file`: the pods of a StatefulSet bootstrap their cluster, and keep its members equal to the wanted pods.
//!
//! A pod without a member only waits, and says so on its peer port. The leader makes every change. So no pod needs a
//! credential except its peer certificate, and no request of a pod can change the members.
//!
//! ```text
//! new pod    waits -> leader adds a learner -> pod finds itself listed, and starts -> leader promotes it
//! wiped pod  waits -> leader removes its old member -> as a new pod
//! ```
//!
//! `plan` makes all decisions. `survey` observes, and `start` and `scaler` act.

mod plan;
mod scaler;
mod start;
mod survey;
mod volume;

pub(super) use scaler::Scaler;
pub(super) use start::{may_force, prepare};
