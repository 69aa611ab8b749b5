//! The domains of the ingress.

use crate::v1::IngressDomain;

/// The clients that may use a URL. A redirect is served to every address.
pub fn domain_clients(domain: &IngressDomain) -> &'static str {
    let route = domain.route.as_ref();
    let is_redirect = route.is_some_and(|route| !route.redirect_to.is_empty());
    let needs_sign_in = route.is_some_and(|route| !route.sign_in.is_empty());
    match (domain.allow_clients.is_empty() || is_redirect, needs_sign_in) {
        (true, false) => "all",
        (true, true) => "signed-in",
        (false, false) => "listed",
        (false, true) => "listed,signed-in",
    }
}
