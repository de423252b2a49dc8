//! Reads approved CertificateSigningRequests and writes the certificate or an error to them. Does not approve or deny requests.

use super::ApiError;
use crate::kube::Api;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use kube::api::PostParams;
use std::time::Duration;

/// An approved request without a certificate.
#[derive(Debug, Clone, PartialEq)]
pub struct WaitingRequest {
    /// The request's name, as `kubectl get csr` shows it.
    pub name: String,
    /// The name of the signer that is asked for the certificate.
    pub signer: String,
    /// The request itself: PKCS#10 as PEM.
    pub pem: String,
    /// The requested key usages, such as `digital signature` and `client auth`.
    pub usages: Vec<String>,
    /// How long the certificate should be valid, if the request says so.
    pub lifetime: Option<Duration>,
    /// The object, as required for the update. Its resourceVersion prevents two signers from answering the same request.
    object: CertificateSigningRequest,
}

/// The result of [`Api::answer_request`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    /// The API has stored the answer.
    Yes,
    /// The request was changed or deleted in the meantime, and nothing was written.
    Conflict,
}

impl Api {
    /// All approved requests without a certificate, of every signer.
    pub async fn waiting_requests(&self) -> Result<Vec<WaitingRequest>, ApiError> {
        Ok(self.list_all("").await?.into_iter().filter_map(waiting).collect())
    }

    /// Writes the certificate (PEM) to the request's status, or fails the request for good with a reason.
    ///
    /// # Errors
    /// The [request errors](Api#errors). Statuses 404 and 409 become [`Written::Conflict`].
    pub async fn answer_request(&self, request: &WaitingRequest, answer: Result<&str, &str>) -> Result<Written, ApiError> {
        let object = answered(request.object.clone(), answer);
        match self.send(self.all().replace_status(&request.name, &PostParams::default(), &object)).await {
            Err(ApiError::Status { status: 404 | 409, .. }) => Ok(Written::Conflict),
            other => other.map(|_| Written::Yes),
        }
    }
}

/// Returns the request if it is approved, and neither denied, failed nor issued.
fn waiting(object: CertificateSigningRequest) -> Option<WaitingRequest> {
    let spec = object.spec.clone();
    let status = object.status.clone()?;
    let has = |kind| status.conditions.iter().flatten().any(|condition| condition.type_ == kind && condition.status == "True");
    let issued = status.certificate.as_ref().is_some_and(|pem| !pem.0.is_empty());
    (has("Approved") && !has("Denied") && !has("Failed") && !issued).then_some(WaitingRequest {
        name: object.metadata.name.clone()?,
        signer: spec.signer_name,
        pem: String::from_utf8_lossy(&spec.request.0).into_owned(),
        usages: spec.usages.unwrap_or_default(),
        lifetime: spec.expiration_seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs().into())),
        object,
    })
}

/// Puts the certificate, or the reason why there is none, into the request's status.
fn answered(mut request: CertificateSigningRequest, answer: Result<&str, &str>) -> CertificateSigningRequest {
    let status = request.status.get_or_insert_default();
    match answer {
        Ok(certificate) => status.certificate = Some(ByteString(certificate.into())),
        Err(reason) => status.conditions.get_or_insert_default().push(CertificateSigningRequestCondition {
            type_: "Failed".to_owned(),
            status: "True".to_owned(),
            reason: Some("SignerValidationFailure".to_owned()),
            message: Some(reason.to_owned()),
            ..Default::default()
        }),
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde_json::{Value, json};

    /// A request as the API server returns it, without irrelevant fields.
    fn request(name: &str, conditions: &[(&str, &str)], certificate: Option<&str>) -> Value {
        let conditions: Vec<Value> = conditions
            .iter()
            .map(|(kind, status)| json!({ "type": kind, "status": status, "reason": "KubectlApprove", "lastUpdateTime": null }))
            .collect();
        let mut item = json!({
            "metadata": { "name": name, "resourceVersion": "1203", "uid": "7d1f" },
            "spec": {
                "request": STANDARD.encode("-----BEGIN CERTIFICATE REQUEST-----\n"),
                "signerName": "kubernetes.io/kube-apiserver-client", "usages": ["client auth"],
                "username": "kubernetes-admin", "groups": ["system:masters", "system:authenticated"],
            },
            "status": {},
        });
        if !conditions.is_empty() {
            item["status"]["conditions"] = conditions.into();
        }
        if let Some(certificate) = certificate {
            item["status"]["certificate"] = certificate.into();
        }
        item
    }

    #[test]
    fn only_approved_requests_without_a_result_are_waiting() {
        let parse = |conditions: &[_]| serde_json::from_value(request("me", conditions, None)).expect("a request");
        for conditions in [&[][..], &[("Approved", "False")], &[("Approved", "True"), ("Denied", "True")]] {
            assert_eq!(waiting(parse(conditions)), None, "{conditions:?}");
        }
        let approved = waiting(parse(&[("Approved", "True")])).expect("waiting");
        assert_eq!((approved.pem.as_str(), approved.lifetime), ("-----BEGIN CERTIFICATE REQUEST-----\n", None));
        for answer in [Ok("PEM"), Err("no")] {
            let object = answered(approved.object.clone(), answer);
            assert_eq!((&object.metadata, &object.spec), (&approved.object.metadata, &approved.object.spec));
            assert_eq!(waiting(object), None);
        }
    }
}
