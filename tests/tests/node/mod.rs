//! Tests of whole nodes: a real `bifro-uring` process, clients that nobody here has written, operators that reload and
//! restart.

mod api;
mod auth;
mod firmware;
mod foreign;
mod handshakes;
mod process;
mod reload;
mod slow_links;
