//! Issuers of tokens and required claims: in the file, in variables, and in what is printed.

use super::*;
use serde_json::json;

const ACME: &str = "[[auth.jwt_issuer]]\nissuer_url = 'https://acme.example/'\n";

#[test]
fn mistakes_in_an_issuer_are_told_with_line_and_key() {
    for (keys, expected) in [
        ("", ":3: auth.jwt_issuer[1]: set exactly one of"),
        ("jwks_file = 'f'", ":3: auth.jwt_issuer[1].issuer: missing"),
        ("isuer = 'x'", ":4: auth.jwt_issuer[1].isuer: unknown field"),
        ("index = 0", ":4: auth.jwt_issuer[1].index: unknown field"),
        ("issuer_url = 'id.example'", ":4: auth.jwt_issuer[1].issuer_url: is not a URL"),
        ("issuer_url = 'https://id.example?a'", ":4: auth.jwt_issuer[1].issuer_url: has a query"),
        ("issuer_url = 'https://id.example/.well-known/openid-configuration'", "issuer_url: leave out /.well-known"),
        ("jwks_url = 'ftp://id.example'\nissuer = ['x']", ":4: auth.jwt_issuer[1].jwks_url: has the scheme"),
        (
            "jwks_file = 'f'\nissuer = ['https://acme.example/']",
            ":5: auth.jwt_issuer[1].issuer: \"https://acme.example/\" is the issuer of auth.jwt_issuer[0] already",
        ),
    ] {
        assert_refused(&format!("{ACME}[[auth.jwt_issuer]]\n{keys}"), expected);
    }
    for (keys, expected) in [
        ("issuer = ['x']", "issuer: `issuer_url` is the issuer"),
        ("tenant = 'a/b'", "tenant: a tenant's name"),
        ("tenant = 'a'\ntenant_claim = 't'", "tenant: excludes `tenant_claim`"),
        ("leeway_s = 9999", "leeway_s: is 9999"),
        ("algorithms = ['none']", "algorithms: \"none\" is not a known algorithm"),
        ("token = 'username'\n[auth.jwt]\njwks_file = 'f'", "token: differs from auth.jwt.token"),
    ] {
        assert_refused(&format!("{ACME}{keys}"), &format!(":3: auth.jwt_issuer[0].{expected}"));
    }
}

#[test]
fn a_required_claim_that_asks_for_nothing_or_the_impossible_is_refused() {
    for (condition, expected) in [
        ("a = []", "a: is an empty list"),
        ("scope = ' '", "scope: is empty"),
        ("'a.b' = 1.5", "a.b: must be a string"),
        ("a = [['x']]", "a: must be a string"),
        ("a = 18446744073709551615", "a: "),
        ("a.b = 'x'", "a: is a table; put the name of a nested claim in quotes"),
        ("a = '${peerhost}'", "a: has an unknown placeholder"),
        ("a = '%t'", "a: has an unknown placeholder"),
        ("a = '%u'", "a: asks for the user name, which is the token itself"),
    ] {
        let text = format!("[auth.jwt]\njwks_file = 'f'\ntoken = 'username'\n[auth.jwt.required_claims]\n{condition}");
        assert_refused(&text, &format!(":5: auth.jwt.required_claims.{expected}"));
    }
}

#[test]
fn listed_issuers_are_enough_for_a_listener_and_their_files_are_relative() {
    for method in ["jwt", "configured"] {
        let listener = format!("[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:1'\nauth = ['{method}']");
        let source = Source::File("/etc/bifro/node.toml".into());
        let loaded = Loaded::parse(&format!("{ACME}audience = ['mqtt']\nca_file = 'ca.pem'\n{listener}"), source)
            .expect("in order");
        assert_eq!(loaded.auth_chains(), [[ProviderKind::Jwt]]);
        assert_eq!(loaded.auth.jwt_issuer[0].ca_file.as_deref(), Some(Path::new("/etc/bifro/ca.pem")));
    }
}

#[test]
fn variables_set_issuers_and_claims_and_are_named_in_print_and_in_errors() {
    let text = format!("{ACME}required_claims = {{ 'realm.roles' = 'a', level = [1, true] }}");
    let with = |variables: &[(&str, &str)]| {
        Loaded::parse_leniently(&text, Source::Defaults, &Environment::of(variables)).and_then(Loaded::unless_broken)
    };
    let loaded = with(&[
        ("BIFRO_AUTH__JWT_ISSUER__0__REQUIRED_CLAIMS__REALM_ROLES", "b"),
        ("BIFRO_AUTH__JWT_ISSUER__0__REQUIRED_CLAIMS__deviceId", "%c"),
        ("BIFRO_AUTH__JWT_ISSUER__1__ISSUER_URL", "https://globex.example"),
        ("BIFRO_AUTH__JWT_ISSUER__1__TENANT", "globex"),
        ("BIFRO_AUTH__JWT_ISSUER__1__CLIENT_ID_CLAIM", "device"),
        ("BIFRO_AUTH__JWT__ISSUER_URL", "https://id.example"),
        ("BIFRO_AUTH__JWT__TENANT", "own"),
        ("BIFRO_AUTH__JWT__REQUIRED_CLAIMS", "{ 'a.b' = ['x', 'y'] }"),
    ])
    .unwrap_or_else(|errors| panic!("{errors}"));
    let expected = json!({"realm.roles": "b", "deviceId": "%c", "level": [1, true]});
    assert_eq!(json!(loaded.auth.jwt_issuer[0].required_claims), expected);
    let printed = loaded.to_annotated_toml();
    for (begins, ends) in [
        ("tenant = \"globex\"", "# BIFRO_AUTH__JWT_ISSUER__1__TENANT"),
        ("\"a.b\" = [\"x\", \"y\"]", "# BIFRO_AUTH__JWT__REQUIRED_CLAIMS"),
        ("level = [1, true]", "# built-in defaults:3"),
    ] {
        assert!(printed.lines().any(|line| line.starts_with(begins) && line.ends_with(ends)), "{begins} in {printed}");
    }
    assert_eq!(load(&printed).expect("what is printed loads").auth, loaded.auth);
    assert!(diff(&defaults(), &loaded).needs_restart.is_empty());
    let told = with(&[("BIFRO_AUTH__JWT_ISSUER__0__TENANT", "a/b")]).expect_err("no tenant's name").to_string();
    assert!(told.starts_with("BIFRO_AUTH__JWT_ISSUER__0__TENANT: auth.jwt_issuer[0].tenant: "), "{told}");
}
