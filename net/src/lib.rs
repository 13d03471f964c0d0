//! Programs that use `bifro_cmd` name the types in its signatures by these paths, so the paths must stay. The product
//! itself uses the two crates directly.

pub use bifro_broker as broker;
pub use bifro_transport::*;
