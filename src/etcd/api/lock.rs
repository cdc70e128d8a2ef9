//! The Lock service: decodes its requests.
//!
//! Pure functions, on the connection's core.

use bytes::Bytes;

use super::form;
use super::method::{Call, Context, Recipe};
use super::status::Status;

/// Decodes a request for a lock.
///
/// # Errors
/// The status for the client.
pub fn lock(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    form::decode(message).map(|request| Call::Recipe(Recipe::Lock(request)))
}

/// Decodes a request to release a lock.
///
/// # Errors
/// The status for the client.
pub fn unlock(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    form::decode(message).map(|request| Call::Recipe(Recipe::Unlock(request)))
}
