//! Edits the generated server traits.

/// Gives each method of the server traits a default body, so that a test's server implements only what it needs.
///
/// tonic's `generate_default_stubs` also removes the associated stream types, which the real servers define.
pub(crate) fn with_default_stubs(code: &str) -> String {
    const METHOD: &str = "\n        async fn ";
    const BODY: &str =
        r#"{ drop(request); Err(tonic::Status::unimplemented("this server lacks the method")) }"#;
    let mut parts = code.split(METHOD);
    let mut stubbed = parts.next().unwrap_or_default().to_owned();
    for method in parts {
        stubbed += METHOD;
        stubbed += &method.replacen(';', BODY, 1);
    }
    stubbed
}
