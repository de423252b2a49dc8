//! The ready-made clients in `clients/`, and what `drill new` must know about their servers.

/// A script, and the URLs that it understands.
pub(super) struct KnownClient {
    pub schemes: &'static [&'static str],
    pub script: &'static str,
    /// The server's default port. The probe uses it if the URL names no port.
    pub port: u16,
    /// The parameters of the URL that decide what an acknowledgement means, with their defaults.
    pub parameters: &'static [(&'static str, &'static str)],
    /// The script's further parameters. It is `None` if the script passes all others on to its driver.
    pub other_parameters: Option<&'static [&'static str]>,
    /// What the path of the URL names, if it must have one.
    pub path: Option<&'static str>,
    /// How many seconds a read of all values may take. It becomes `client.settle`.
    pub settle_s: u16,
}

/// Finds a client by one of its schemes, or by the name of its server.
pub(super) fn named(name: &str) -> Option<&'static KnownClient> {
    let scheme = if name == "rabbitmq" { "amqp" } else { name };
    ALL.iter().find(|client| client.schemes.contains(&scheme))
}

/// The values of `--client`, for an error message.
pub(super) const NAMES: &str = "postgresql, mysql, redis, mongodb, nats, rabbitmq, kafka, s3, http";

/// The line with which each script imports what all clients share.
const IMPORT: &str = "from client_support import ";

const SHARED_PART: &str = include_str!("../../../../clients/client_support.py");

impl KnownClient {
    /// The script with the shared part in place of its import, so that the user gets one file to read and edit.
    pub(super) fn standalone_script(&self) -> String {
        let without_docstring = SHARED_PART.split_once("\"\"\"\n").map_or(SHARED_PART, |(_, code)| code);
        self.script.split_inclusive('\n').map(|line| if line.starts_with(IMPORT) { without_docstring } else { line }).collect()
    }

    /// The names of all parameters that the script accepts, or `None` if it accepts any.
    pub(super) fn accepted_parameters(&self) -> Option<Vec<&'static str>> {
        let others = self.other_parameters?.iter().copied();
        Some(self.parameters.iter().map(|(name, _)| *name).chain(others).collect())
    }
}

macro_rules! script {
    ($name:literal) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/", $name, "_client.py"))
    };
}

const HTTP: KnownClient = KnownClient {
    schemes: &["http"],
    script: script!("http"),
    port: 80,
    parameters: &[],
    other_parameters: None,
    path: None,
    settle_s: 15,
};

const REDIS: KnownClient = KnownClient {
    schemes: &["redis", "rediss", "valkey", "valkeys"],
    script: script!("redis"),
    port: 6379,
    parameters: &[("wait", "0"), ("waitaof_local", "0"), ("waitaof_replicas", "0")],
    other_parameters: Some(&[
        "sentinel_username",
        "sentinel_password",
        "tls_cert",
        "tls_key",
        "ssl_cert_reqs",
        "ssl_check_hostname",
        "ssl_ca_certs",
        "skip_verify",
        "verifyPeer",
    ]),
    ..HTTP
};

const RABBITMQ: KnownClient = KnownClient {
    schemes: &["amqp"],
    script: script!("rabbitmq"),
    port: 5672,
    parameters: &[("queue_type", "classic")],
    other_parameters: Some(&[
        "tls_cert",
        "tls_key",
        "verify",
        "cacertfile",
        "server_name_indication",
        "fail_if_no_peer_cert",
        "no_verify_ssl",
        "cafile",
    ]),
    settle_s: 30,
    ..HTTP
};

pub(super) const ALL: [KnownClient; 12] = [
    KnownClient {
        schemes: &["postgresql", "postgres"],
        script: script!("postgresql"),
        port: 5432,
        parameters: &[("synchronous_commit", "default")],
        ..HTTP
    },
    KnownClient {
        schemes: &["mysql", "mariadb"],
        script: script!("mysql"),
        port: 3306,
        other_parameters: Some(&[
            "tls",
            "tls_cert",
            "tls_key",
            "ssl",
            "useSSL",
            "ssl-mode",
            "ssl_mode",
            "sslmode",
            "sslMode",
            "ssl-ca",
            "ssl_ca",
            "ssl_verify_cert",
            "ssl_verify_identity",
            "sslaccept",
            "verifyServerCertificate",
        ]),
        path: Some("DATABASE"),
        ..HTTP
    },
    REDIS,
    KnownClient {
        schemes: &["redis+sentinel", "rediss+sentinel", "valkey+sentinel", "valkeys+sentinel"],
        port: 26379,
        path: Some("MASTER"),
        ..REDIS
    },
    KnownClient {
        schemes: &["mongodb", "mongodb+srv"],
        script: script!("mongodb"),
        port: 27017,
        parameters: &[("w", "majority"), ("journal", "true")],
        ..HTTP
    },
    KnownClient {
        schemes: &["nats"],
        script: script!("nats"),
        port: 4222,
        parameters: &[("replicas", "1")],
        other_parameters: Some(&["tls", "tls_cert", "tls_key"]),
        settle_s: 30,
        ..HTTP
    },
    RABBITMQ,
    KnownClient { schemes: &["amqps"], port: 5671, ..RABBITMQ },
    KnownClient {
        schemes: &["kafka"],
        script: script!("kafka"),
        port: 9092,
        parameters: &[("acks", "all"), ("replicas", "-1")],
        other_parameters: Some(&["mechanism", "tls", "tls_cert", "tls_key"]),
        settle_s: 30,
        ..HTTP
    },
    KnownClient {
        schemes: &["s3"],
        script: script!("s3"),
        other_parameters: Some(&["region", "tls", "tls_cert", "tls_key"]),
        path: Some("BUCKET"),
        settle_s: 60,
        ..HTTP
    },
    HTTP,
    KnownClient { schemes: &["https"], port: 443, ..HTTP },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_those_of_the_scripts() {
        // MongoDB's driver has its own, and gets every parameter.
        for client in ALL.iter().filter(|client| client.schemes[0] != "mongodb") {
            let defaults: String = client.script.lines().filter(|line| line.starts_with("DEFAULTS ")).collect();
            if let Some(others) = client.other_parameters {
                assert_eq!(defaults.matches(": ").count(), client.parameters.len() + others.len(), "{defaults}");
                assert!(others.iter().all(|name| defaults.contains(name)), "{defaults}");
            }
            for (name, value) in client.parameters {
                assert!(defaults.contains(&format!("{name:?}: {value:?}")), "{}: {name}", client.schemes[0]);
            }
        }
    }

    #[test]
    fn a_generated_script_has_the_shared_part_once_and_imports_nothing_of_ours() {
        for client in ALL {
            let script = client.standalone_script();
            assert_eq!(script.matches("class StillArriving").count(), 1, "{}", client.schemes[0]);
            assert!(!script.contains("client_support"), "{}", client.schemes[0]);
        }
    }

    #[test]
    fn each_script_has_one_name() {
        let scripts: std::collections::BTreeSet<&str> = NAMES.split(", ").map(|name| named(name).expect(name).script).collect();
        assert_eq!(scripts, ALL.iter().map(|client| client.script).collect());
    }
}
