//! The answers that the router gives itself when no owner does.

use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Response, StatusCode};

use crate::body::ResponseBody;
use crate::grpc;

/// The same word stands in the header `Slotmesh-Error`, in the body and in the metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    MissingKey,
    BadRequest,
    NoOwner,
    OwnerUnreachable,
    /// The only reason after which an owner may have acted on the request.
    OwnerFailed,
    Overloaded,
}

#[derive(Debug)]
pub struct Refusal {
    pub reason: Reason,
    status: StatusCode,
    pub message: String,
}

impl Reason {
    pub const ALL: [Self; 6] = [
        Self::MissingKey,
        Self::BadRequest,
        Self::NoOwner,
        Self::OwnerUnreachable,
        Self::OwnerFailed,
        Self::Overloaded,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::MissingKey => "MissingKey",
            Self::BadRequest => "BadRequest",
            Self::NoOwner => "NoOwner",
            Self::OwnerUnreachable => "OwnerUnreachable",
            Self::OwnerFailed => "OwnerFailed",
            Self::Overloaded => "Overloaded",
        }
    }

    pub fn because(self, message: impl Into<String>) -> Refusal {
        let status = match self {
            Self::MissingKey | Self::BadRequest => StatusCode::BAD_REQUEST,
            Self::OwnerFailed => StatusCode::BAD_GATEWAY,
            Self::NoOwner | Self::OwnerUnreachable | Self::Overloaded => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        Refusal {
            reason: self,
            status,
            message: message.into(),
        }
    }
}

impl Refusal {
    pub fn not_implemented(message: &str) -> Self {
        Self {
            status: StatusCode::NOT_IMPLEMENTED,
            ..Reason::BadRequest.because(message)
        }
    }

    pub fn into_response(self, is_grpc: bool) -> Response<ResponseBody> {
        let reason = self.reason.as_str();
        let mut response = match is_grpc {
            true if self.status.is_client_error() => {
                grpc::response(grpc::INVALID_ARGUMENT, &self.message)
            }
            true => grpc::response(grpc::UNAVAILABLE, &self.message),
            false => self.json(),
        };
        let headers = response.headers_mut();
        headers.insert("slotmesh-error", HeaderValue::from_static(reason));
        response
    }

    fn json(&self) -> Response<ResponseBody> {
        let body = serde_json::json!({"error": self.reason.as_str(), "message": self.message});
        let mut response = Response::new(ResponseBody::Own(format!("{body}\n").into()));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
