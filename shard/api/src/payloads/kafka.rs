//! OpenUpload and LocateObject, with which the native client transfers large payloads.

use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_net::http::payloads::parse_object;
use corelog_wire::{
    ErrorCode, LocateObjectRequest, LocateObjectResponse, OpenUploadRequest, OpenUploadResponse,
    UploadHeader, WireString,
};

use crate::kafka::call::Call;

pub(crate) async fn open_upload(call: &Call, request: OpenUploadRequest) -> OpenUploadResponse {
    let opened = async {
        let (Ok(size), Ok(sha256)) = (request.size.try_into(), request.sha256[..].try_into())
        else {
            let detail = "size must not be negative, and sha256 must be 32 bytes long";
            return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
        };
        let origin = call
            .service
            .payloads()
            .http_origin(call.is_tls, call.external_http());
        call.service
            .payloads()
            .open_upload(&request.topic, size, sha256, &origin)
            .await
    };
    match opened.await {
        Ok(session) => OpenUploadResponse {
            upload_id: session.upload_id.into(),
            url: session.url.into(),
            headers: Vec::from_iter(session.headers.into_iter().map(|(name, value)| {
                UploadHeader {
                    name: name.into(),
                    value: value.into(),
                }
            })),
            expires_at_ms: session.expires_at_ms as i64,
            ..OpenUploadResponse::default()
        },
        Err(error) => {
            let (error_code, error_message) = error_fields(error);
            OpenUploadResponse {
                error_code,
                error_message,
                ..OpenUploadResponse::default()
            }
        }
    }
}

pub(crate) async fn locate_object(
    call: &Call,
    request: LocateObjectRequest,
) -> LocateObjectResponse {
    let located = async {
        let reference = parse_object(&request.object)?;
        let origin = call
            .service
            .payloads()
            .http_origin(call.is_tls, call.external_http());
        call.service
            .payloads()
            .locate(&request.topic, reference, &origin)
            .await
    };
    match located.await {
        Ok(download) => LocateObjectResponse {
            url: download.url.into(),
            expires_at_ms: download.expires_at_ms as i64,
            ..LocateObjectResponse::default()
        },
        Err(error) => {
            let (error_code, error_message) = error_fields(error);
            LocateObjectResponse {
                error_code,
                error_message,
                ..LocateObjectResponse::default()
            }
        }
    }
}

fn error_fields(error: DetailedRejection) -> (ErrorCode, Option<WireString>) {
    let code = match error.rejection {
        Rejection::ObjectStoreNotConfigured => ErrorCode::UNSUPPORTED_VERSION,
        Rejection::UnknownUpload => ErrorCode::RESOURCE_NOT_FOUND,
        rejection => corelog_net::kafka::error_code(rejection),
    };
    (code, Some(error.detail.into()))
}
