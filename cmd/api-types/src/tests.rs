//! Generates the OpenAPI description from the routes, and compares it with the file that nodes serve. So only tests
//! compile the generator.

use crate::request::{Body, Paged, Paging, Query};
use crate::{
    Access, Endpoint, PREFIX, Page, Problem, backup, bans, clients, cluster, connectors, delayed, keys, messages,
    plans, queues, ranges, retained, rules, sessions, status, streams, subscriptions, tenants, usage, users,
};
use serde_json::{Value, json};
use utoipa::openapi::path::Parameter;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{IntoParams, PartialSchema, ToSchema};

/// Named schemas.
type Schemas = Vec<(String, RefOr<Schema>)>;

/// A type with a named schema.
pub(crate) trait Described {
    /// Adds the schema, and those that it refers to. Returns its name.
    fn describe(schemas: &mut Schemas) -> String;
}

impl<T: ToSchema> Described for T {
    fn describe(schemas: &mut Schemas) -> String {
        T::schemas(schemas);
        schemas.push((T::name().into(), T::schema()));
        T::name().into()
    }
}

impl<T: ToSchema> Described for Page<T> {
    fn describe(schemas: &mut Schemas) -> String {
        use utoipa::openapi::{ArrayBuilder, ObjectBuilder, Ref};
        let list = |name: String| ArrayBuilder::new().items(Ref::from_schema_name(name));
        let unanswered = list(crate::Unanswered::describe(schemas))
            .description(Some("The parts of the cluster that did not answer. Their items are missing from this page."));
        let RefOr::T(Schema::Object(mut cursor)) = String::schema() else {
            unreachable!("a string is described in place")
        };
        cursor.schema_type = [utoipa::openapi::Type::String, utoipa::openapi::Type::Null].into_iter().collect();
        cursor.description = Some(
            "The cursor for the next page; none on the last. A page may be short or empty, and still have one.".into(),
        );
        let page =
            ObjectBuilder::new().description(Some("A page of a list.")).property("items", list(T::describe(schemas)));
        let page = page.property("next_cursor", cursor).property("unanswered", unanswered);
        let name = format!("Page_{}", T::name());
        schemas.push((name.clone(), page.required("items").required("unanswered").into()));
        name
    }
}

/// A shape of requests.
pub(crate) trait DescribedRequest {
    /// Adds the parameters or the body to an operation.
    fn describe(operation: &mut Value, schemas: &mut Schemas);
}

impl<T: IntoParams> DescribedRequest for Query<T> {
    fn describe(operation: &mut Value, _: &mut Schemas) {
        set_parameters(operation, &T::into_params(|| None));
    }
}

impl<T: IntoParams> DescribedRequest for Paged<T> {
    fn describe(operation: &mut Value, _: &mut Schemas) {
        set_parameters(operation, &[T::into_params(|| None), Paging::into_params(|| None)].concat());
    }
}

impl<T: ToSchema> DescribedRequest for Body<T> {
    fn describe(operation: &mut Value, schemas: &mut Schemas) {
        let content = content("application/json", &<T as Described>::describe(schemas));
        operation["requestBody"] = json!({ "required": true, "content": content });
    }
}

fn set_parameters(operation: &mut Value, parameters: &[Parameter]) {
    if !parameters.is_empty() {
        operation["parameters"] = json!(parameters);
    }
}

/// The description, while it is being made.
#[derive(Default)]
pub(crate) struct Description {
    paths: Value,
    schemas: Schemas,
}

impl Description {
    /// `name` is in camel case, and `doc` has the lines of a doc comment.
    pub(crate) fn add<E: Endpoint<Request: DescribedRequest, Answer: Described>>(
        &mut self,
        tag: &str,
        name: &str,
        doc: &[&str],
    ) {
        let (answer, route) = (E::Answer::describe(&mut self.schemas), (E::METHOD, E::PATH, E::ACCESS));
        self.add_route(route, (tag, name, doc), E::Request::describe, &answer);
    }

    /// Not generic, because it would be compiled once for each route.
    fn add_route(
        &mut self,
        (method, path, access): (http::Method, &str, Access),
        (tag, name, doc): (&str, &str, &[&str]),
        describe_request: fn(&mut Value, &mut Schemas),
        answer: &str,
    ) {
        let mut paragraphs = doc.split(|line| line.is_empty()).map(|lines| lines.concat().trim().to_owned());
        let media_type = match path {
            path if path.starts_with("/streams/") => "text/event-stream",
            "/usage.csv" => "text/csv",
            _ => "application/json",
        };
        let problem = Problem::describe(&mut self.schemas);
        let mut operation = json!({
            "operationId": snake_case(name),
            "tags": [tag],
            "summary": paragraphs.next(),
            "description": paragraphs.chain([needs(access).to_owned()]).collect::<Vec<_>>().join(" "),
            "responses": {
                "200": { "description": "Done.", "content": content(media_type, answer) },
                "default": { "description": "Not done.", "content": content("application/problem+json", &problem) },
            },
        });
        describe_request(&mut operation, &mut self.schemas);
        self.paths[[PREFIX, path].concat()][method.as_str().to_lowercase()] = operation;
    }
}

fn content(media_type: &str, schema: &str) -> Value {
    json!({ media_type: { "schema": { "$ref": format!("#/components/schemas/{schema}") } } })
}

const fn needs(access: Access) -> &'static str {
    match access {
        Access::Viewer => "Any key may do this.",
        Access::Operator => "Needs the role `operator`.",
        Access::Admin => "Needs the role `admin`.",
        Access::ClusterViewer => "Needs a key for the whole cluster.",
        Access::ClusterAdmin => "Needs an admin of the whole cluster.",
    }
}

fn snake_case(name: &str) -> String {
    let letters =
        name.chars().flat_map(|letter| letter.is_uppercase().then_some('_').into_iter().chain(letter.to_lowercase()));
    letters.skip(1).collect()
}

/// The description of all routes.
fn describe() -> Value {
    let mut all = Description::default();
    backup::describe(&mut all, "backup");
    bans::describe(&mut all, "bans");
    clients::describe(&mut all, "clients");
    cluster::describe(&mut all, "cluster");
    delayed::describe(&mut all, "delayed");
    keys::describe(&mut all, "keys");
    messages::describe(&mut all, "messages");
    plans::describe(&mut all, "tenants");
    ranges::describe(&mut all, "cluster");
    retained::describe(&mut all, "retained");
    rules::describe(&mut all, "users");
    sessions::describe(&mut all, "sessions");
    status::describe(&mut all, "status");
    streams::describe(&mut all, "streams");
    subscriptions::describe(&mut all, "subscriptions");
    tenants::describe(&mut all, "tenants");
    usage::describe(&mut all, "tenants");
    users::describe(&mut all, "users");
    queues::describe(&mut all, "queues");
    connectors::describe(&mut all, "connectors");
    let mut schemas = serde_json::Map::new();
    for (name, schema) in all.schemas {
        let earlier = schemas.insert(name.clone(), json!(schema));
        assert!(earlier.is_none_or(|earlier| earlier == schemas[&name]), "two types have the name {name}");
    }
    let scheme = |name| json!({ "type": "http", "scheme": name });
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "bifro-uring",
            "version": "1",
            "description": "The management API. Any node answers for the whole cluster.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "paths": all.paths,
        "components": { "schemas": schemas, "securitySchemes": { "bearer": scheme("bearer"), "basic": scheme("basic") } },
        "security": [{ "bearer": [] }, { "basic": [] }],
    })
}

#[test]
fn the_served_description_is_that_of_these_routes() {
    let described = format!("{:#}\n", describe());
    if std::env::var_os("UPDATE_OPENAPI").is_some() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");
        return std::fs::write(file, described).expect("the docs can be written");
    }
    assert!(crate::OPENAPI == described, "docs/openapi.json is outdated: run this test with UPDATE_OPENAPI=1");
}
