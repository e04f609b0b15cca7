//! The name of a Kubernetes Service and one of its ports.

/// Marks a Kubernetes Service where the configuration takes the name of a registry service.
pub const PREFIX: &str = "kubernetes:";

/// A Service, written `[NAMESPACE/]NAME[:PORT]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    namespace: Option<String>,
    pub(super) name: String,
    /// The port's name. EndpointSlices do not have the Service's port numbers.
    pub(super) port: Option<String>,
}

impl Service {
    /// The advice for text that [`Service::parse_prefixed`] refuses.
    pub const SYNTAX: &str =
        "use \"kubernetes:[NAMESPACE/]NAME[:PORT]\", with the port's name and not its number";

    /// Reads `[NAMESPACE/]NAME[:PORT]`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Service> {
        let (namespace, rest) =
            text.split_once('/').map_or((None, text), |(first, rest)| (Some(first), rest));
        let (name, port) = rest.split_once(':').map_or((rest, None), |(name, port)| (name, Some(port)));

        let is_valid = [namespace, Some(name), port].into_iter().flatten().all(is_name)
            && port.is_none_or(|port| port.parse::<u32>().is_err());
        is_valid.then(|| Service {
            namespace: namespace.map(str::to_owned),
            name: name.to_owned(),
            port: port.map(str::to_owned),
        })
    }

    /// Reads the same after [`PREFIX`].
    #[must_use]
    pub fn parse_prefixed(text: &str) -> Option<Service> {
        Service::parse(text.strip_prefix(PREFIX)?)
    }

    /// The path and query that list its EndpointSlices.
    pub(super) fn slices_path(&self, default_namespace: &str) -> String {
        let namespace = self.namespace.as_deref().unwrap_or(default_namespace);
        format!(
            "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices\
             ?labelSelector=kubernetes.io%2Fservice-name%3D{}",
            self.name
        )
    }
}

/// Whether Kubernetes could have an object or namespace of this name.
#[must_use]
pub fn is_name(text: &str) -> bool {
    text.len() <= 253
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
}
