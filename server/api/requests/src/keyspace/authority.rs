//! The host name of a request, which may select a keyspace.

use holdfast_proto::metadata::keyspace_of_host;
use http::Uri;

/// The `:authority` (host and port) of a request, stored in the request's extensions.
#[derive(Clone, Debug)]
pub struct Authority(http::uri::Authority);

impl Authority {
    /// Returns the request's authority if it can name a keyspace: a host name with at least two labels, not an IP
    /// address. A proxy may send it as `Host` instead (RFC 9113, 8.3.1).
    fn of<B>(request: &http::Request<B>) -> Option<Self> {
        let sent = request.uri().authority().cloned();
        let authority = sent.or_else(|| {
            let host = request.headers().get(http::header::HOST)?;
            http::uri::Authority::try_from(host.as_bytes()).ok()
        })?;
        let host = authority.host();
        let names = host.contains('.') && host.parse::<std::net::Ipv4Addr>().is_err();
        names.then(|| Authority(authority))
    }

    /// Stores the request's authority in its extensions, if it can name a keyspace.
    pub fn attach<B>(request: &mut http::Request<B>) {
        if let Some(authority) = Self::of(request) {
            request.extensions_mut().insert(authority);
        }
    }

    /// Returns the first label of the host name if the rest is one of `domains`.
    pub(super) fn keyspace(&self, domains: &[String]) -> Option<&str> {
        keyspace_of_host(self.0.host(), domains)
    }

    /// Returns the URL to list for a member, so that a client that follows it stays in the keyspace of this host name.
    /// `own` is the client URL of this node. Returns `None` if the host name selects no keyspace.
    pub(super) fn url_of(&self, member: &str, own: &str, domains: &[String]) -> Option<String> {
        let keyspace = self.keyspace(domains)?;
        let [member, own] = [member, own].map(|url| url.parse::<Uri>().unwrap_or_default());
        let scheme = member.scheme_str().unwrap_or("http");
        let usual_port = if scheme == "https" { 443 } else { 80 };
        let [used_port, member_port, own_port] =
            [self.0.port_u16(), member.port_u16(), own.port_u16()]
                .map(|port| port.unwrap_or(usual_port));

        // The member has a domain of its own.
        let below_member = format!("{keyspace}.{}", member.host().unwrap_or_default());
        if keyspace_of_host(&below_member, domains).is_some() {
            return Some(format!("{scheme}://{below_member}:{member_port}"));
        }
        // The caller has reached this machine directly, and the member runs on it too.
        if member.host() == own.host() && used_port == own_port {
            return Some(format!("{scheme}://{}:{member_port}", self.0.host()));
        }
        // No other name is known to reach the member and to select the keyspace.
        Some(format!("{scheme}://{}:{used_port}", self.0.host()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_counts_as_the_authority_where_that_is_missing() {
        let domains = ["db.example.com".to_owned()];
        let named = |uri: &str, host: &str| {
            let request = http::Request::builder().uri(uri).header("host", host);
            let authority = Authority::of(&request.body(()).unwrap());
            authority.and_then(|authority| authority.keyspace(&domains).map(str::to_owned))
        };
        let of = |name: &str| Some(name.to_owned());
        assert_eq!(named("/", "orders.db.example.com:2379"), of("orders"));
        let both = named("http://stock.db.example.com/", "orders.db.example.com");
        assert_eq!(both, of("stock"));
        assert_eq!(named("/", "10.0.0.1:2379"), None);
        assert_eq!(named("/", "no host"), None);
    }

    #[test]
    fn a_listed_url_selects_the_keyspace_of_the_host_that_asked() {
        let domains = ["kv.test".to_owned(), "db2.test".to_owned()];
        let listed = |used: &str, member| {
            let authority = Authority(used.parse().unwrap());
            authority.url_of(member, "https://10.0.0.1:2379", &domains)
        };
        for (used, member, expected) in [
            ("a.kv.test:2379", "https://db2.test:7", "a.db2.test:7"),
            ("a.kv.test:2379", "https://10.0.0.1:7", "a.kv.test:7"),
            ("a.kv.test:2379", "https://10.0.0.2:7", "a.kv.test:2379"),
            ("a.kv.test:2379", "https://n2.kv.test:7", "a.kv.test:2379"),
            ("xx@a.kv.test:9", "https://10.0.0.1:2379", "a.kv.test:9"),
            ("a.kv.test", "https://10.0.0.1:2379", "a.kv.test:443"),
        ] {
            assert_eq!(listed(used, member), Some(format!("https://{expected}")));
        }
        assert_eq!(listed("other.test:2379", "https://db2.test:7"), None);
    }
}
