//! Messages as JSON, by the rules of etcd's gateway: bytes in base64, 64-bit numbers in quotes, zero values left out.

mod converter;

use std::sync::LazyLock;

use bytes::Bytes;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, Kind, MethodDescriptor};
use serde_json::{Deserializer, Number, Value};

pub use self::converter::{Converter, response};
use super::convert;
use super::method::{Method, Shape};
use super::status::{self, Code, Status};

/// Objects, fields and elements in the body of one request.
const GATEWAY_VALUES_MAX: usize = 65_536;

/// Services and messages of `proto/`.
pub static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(&include_bytes!("pb/descriptors.bin")[..])
        .expect("a test compares the file with proto/")
});

/// Returns the part of a path that names a method, if the path is one of the gateway.
#[must_use]
pub fn method_path(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/")
        .or_else(|| path.strip_prefix("/v3beta/"))
}

/// Objects and fields of a compare, and of one operation in each branch.
const VALUES_PER_OPERATION: usize = 16;

/// Turns the body of a request into gRPC messages. Only a stream takes more than the first object.
/// `operations_max` is `--max-txn-ops`.
pub fn requests(method: Method, body: &[u8], operations_max: usize) -> Result<Bytes, Status> {
    let operations_max = operations_max * usize::from(method == Method::Txn);
    // A value takes two bytes here and some hundred in memory.
    if body
        .iter()
        .filter(|byte| matches!(byte, b'{' | b'[' | b','))
        .count()
        > GATEWAY_VALUES_MAX.max(operations_max.saturating_mul(VALUES_PER_OPERATION))
    {
        return Err(status::REQUEST_TOO_LARGE);
    }
    let (input, is_stream) = (
        descriptor(method).input(),
        method.shape() == Shape::BothStreams,
    );
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let is_empty = matches!(body.trim_ascii(), b"" | b"null");
    let text = Deserializer::from_slice(if is_empty && !is_stream { b"{}" } else { body });
    let invalid = |error: serde_json::Error| {
        let message = format!("proto: {:.256}", error.to_string());
        Status::new(Code::InvalidArgument, message)
    };
    let mut frames = Vec::new();
    for object in text
        .into_iter()
        .take(if is_stream { usize::MAX } else { 1 })
    {
        let mut object = object.map_err(invalid)?;
        normalize(&Kind::Message(input.clone()), &mut object);
        let message = DynamicMessage::deserialize_with_options(input.clone(), object, &options);
        frames.extend_from_slice(&convert::frame(&message.map_err(invalid)?)?);
    }
    Ok(frames.into())
}

/// Rewrites the values that etcd accepts and the library rejects: base64 with line breaks, and integers with a fraction
/// or an exponent. The parser has limited the depth.
fn normalize(kind: &Kind, value: &mut Value) {
    match (kind, &mut *value) {
        (_, Value::Array(items)) => items.iter_mut().for_each(|item| normalize(kind, item)),
        (Kind::Message(message), Value::Object(fields)) => {
            for (name, value) in fields {
                let field = message.get_field_by_json_name(name);
                if let Some(field) = field.or_else(|| message.get_field_by_name(name)) {
                    normalize(&field.kind(), value);
                }
            }
        }
        (Kind::Bytes, Value::String(text)) if text.contains('\n') || text.contains('\r') => {
            text.retain(|letter| !matches!(letter, '\n' | '\r'));
        }
        (Kind::Int64 | Kind::Uint64, Value::String(text)) => {
            if let Some(integer) = text.parse().ok().as_ref().and_then(exact_integer) {
                *value = integer;
            }
        }
        (Kind::Enum(_), Value::Number(number)) => {
            if let Some(integer) = exact_integer(number) {
                *value = integer;
            }
        }
        _ => {}
    }
}

/// Returns the integer that a number stands for, if it is small enough that no digit was rounded.
fn exact_integer(number: &Number) -> Option<Value> {
    const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let number = number.as_f64()?;
    (number.fract() == 0.0 && number.abs() < EXACT_MAX).then(|| (number as i64).into())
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
            "{},".repeat(GATEWAY_VALUES_MAX)
        );
        let deep = r#"{"success":[{"request_txn":"#.repeat(10_000);
        let nest = "[".repeat(100) + &"]".repeat(100) + ",";
        let lists = format!(r#"{{"x":[{}0]}}"#, nest.repeat(GATEWAY_VALUES_MAX / 100));
        assert!(requests(Method::Txn, wide.as_bytes(), 100_000).is_ok());
        for body in [wide, deep, lists] {
            assert_eq!(
                requests(Method::Txn, body.as_bytes(), 128)
                    .unwrap_err()
                    .code,
                Code::InvalidArgument
            );
        }
    }
}
