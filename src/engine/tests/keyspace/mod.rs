//! The keyspace from outside: against a slow obvious model, through checkpoints, and with a million keys.

mod checkpoints;
mod cold;
mod copies;
mod counts;
mod cursors;
mod differences;
mod events;
mod million;
mod model;
mod packing;
mod rig;
mod rules;
mod scenarios;
mod workers;
