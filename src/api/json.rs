//! Messages as JSON, by the rules of etcd's gateway: bytes in base64, 64-bit numbers in quotes, zero values left out.

use std::sync::LazyLock;

use bytes::Bytes;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MethodDescriptor, SerializeOptions,
};
use serde_json::{Deserializer, Serializer};

use super::convert;
use super::method::{Method, Shape};
use super::status::{self, Code, Status};
use crate::base::limits::GATEWAY_OBJECTS_MAX;

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(&include_bytes!("pb/descriptors.bin")[..])
        .expect("a test compares the file with proto/")
});

/// Returns the part of a path that names a method, if the path is one of the gateway.
#[must_use]
pub fn method_path(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/")
        .or_else(|| path.strip_prefix("/v3beta/"))
}

/// Turns the body of a request into gRPC messages. Only a stream takes more than the first object.
pub fn requests(method: Method, body: &[u8]) -> Result<Bytes, Status> {
    // An object takes two bytes here and some hundred in memory.
    if body.iter().filter(|byte| **byte == b'{').count() > GATEWAY_OBJECTS_MAX {
        return Err(status::REQUEST_TOO_LARGE);
    }
    let (input, is_stream) = (
        descriptor(method).input(),
        method.shape() == Shape::BothStreams,
    );
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let is_empty = matches!(body.trim_ascii(), b"" | b"null");
    let mut text = Deserializer::from_slice(if is_empty && !is_stream { b"{}" } else { body });
    let mut frames = Vec::new();
    // Not `end`: its error counts the lines before each further object.
    let mut objects = Deserializer::from_slice(body).into_iter::<serde::de::IgnoredAny>();
    while if is_stream {
        objects.next().is_some()
    } else {
        frames.is_empty()
    } {
        let message = DynamicMessage::deserialize_with_options(input.clone(), &mut text, &options);
        let message = message.map_err(|error| {
            Status::new(
                Code::InvalidArgument,
                format!("proto: {:.256}", error.to_string()),
            )
        })?;
        frames.extend_from_slice(&convert::frame(&message)?);
    }
    Ok(frames.into())
}

/// Turns a message of a response into JSON. That of a stream is a line.
pub fn response(method: Method, message: Bytes) -> Result<Bytes, Status> {
    let message = DynamicMessage::decode(descriptor(method).output(), message)
        .map_err(|_| status::WRONG_ANSWER)?;
    let (before, after) = if method.shape() == Shape::Unary {
        ("", "")
    } else {
        (r#"{"result":"#, "}\n")
    };
    let mut text = Vec::from(before);
    let options = SerializeOptions::new().use_proto_field_name(true);
    message
        .serialize_with_options(&mut Serializer::new(&mut text), &options)
        .map_err(|_| status::WRONG_ANSWER)?;
    text.extend_from_slice(after.as_bytes());
    Ok(text.into())
}

/// Returns an error as JSON.
#[must_use]
pub fn error(status: &Status, shape: Shape) -> String {
    let error = serde_json::json!({ "code": status.code as u8, "message": status.message });
    if shape == Shape::Unary {
        error.to_string()
    } else {
        format!("{{\"error\":{error}}}\n")
    }
}

#[must_use]
pub fn http_status(code: Code) -> u16 {
    match code {
        Code::Ok => 200,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::ResourceExhausted => 429,
        Code::Canceled => 499,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
    }
}

fn descriptor(method: Method) -> MethodDescriptor {
    let (service, name) = method.names();
    let found = DESCRIPTORS
        .get_service_by_name(service)
        .and_then(|service| service.methods().find(|method| method.name() == name));
    found.expect("proto/ has every method")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the table of methods agrees with `proto/`.
    #[test]
    fn every_method_has_its_shape() {
        for &method in Method::ALL {
            let found = descriptor(method);
            assert_eq!(
                found.is_client_streaming(),
                method.shape() == Shape::BothStreams
            );
            assert_eq!(found.is_server_streaming(), method.shape() != Shape::Unary);
        }
    }

    /// Goal: bodies that would take much memory or stack are refused.
    #[test]
    fn bodies_are_bounded() {
        let wide = format!(
            r#"{{"success":[{}{{}}]}}"#,
            "{},".repeat(GATEWAY_OBJECTS_MAX)
        );
        let deep = r#"{"success":[{"request_txn":"#.repeat(10_000);
        for body in [wide, deep] {
            assert_eq!(
                requests(Method::Txn, body.as_bytes()).unwrap_err().code,
                Code::InvalidArgument
            );
        }
    }
}
