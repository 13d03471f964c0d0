//! A route as a type.

use crate::keys::Role;
use crate::request::Request;
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The beginning of all paths.
pub const PREFIX: &str = "/api/v1";

/// One route of the API.
pub trait Endpoint: Copy + Send + Sync + 'static {
    const METHOD: Method;
    /// The path after [`PREFIX`].
    const PATH: &str;
    const ACCESS: Access;

    type Request: Request + Send;
    /// For a stream, the type of each event.
    type Answer: Serialize + DeserializeOwned;
}

/// The keys that may use a route. If a tenant's key may use it, the handler must keep to that tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Viewer,
    Operator,
    Admin,
    /// Any key for the whole cluster.
    ClusterViewer,
    /// An admin of the whole cluster.
    ClusterAdmin,
}

impl Access {
    /// The lowest role that is enough.
    pub const fn role(self) -> Role {
        match self {
            Self::Viewer | Self::ClusterViewer => Role::Viewer,
            Self::Operator => Role::Operator,
            Self::Admin | Self::ClusterAdmin => Role::Admin,
        }
    }

    /// Whether the keys of a tenant are refused.
    pub const fn needs_cluster(self) -> bool {
        matches!(self, Self::ClusterViewer | Self::ClusterAdmin)
    }
}

/// Declares a module's routes, as types in `route`. The first paragraph of a doc comment is the route's summary.
macro_rules! endpoints {
    ($($(#[doc = $doc:literal])+ $name:ident: $method:ident $path:literal, $access:ident, $request:ty => $answer:ty;)+) => {
        /// The routes of this resource.
        pub mod route {
            $($(#[doc = $doc])+ #[derive(Clone, Copy, Debug)] pub struct $name;)+
        }

        $(impl $crate::Endpoint for route::$name {
            const METHOD: http::Method = http::Method::$method;
            const PATH: &str = $path;
            const ACCESS: $crate::Access = $crate::Access::$access;
            type Request = $request;
            type Answer = $answer;
        })+

        #[cfg(test)]
        pub(crate) fn describe(description: &mut $crate::tests::Description, tag: &str) {
            $(description.add::<route::$name>(tag, stringify!($name), &[$($doc),+]);)+
        }
    };
}
