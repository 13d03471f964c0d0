//! The process as operators meet it: command line, defaults, signals, sockets, the admin endpoint, and `bifroctl`.

mod admin;
mod backend;
mod command_line;
mod container;
mod ctl;
mod defaults;
mod doctor;
mod environment;
mod held;
mod reconnects;
mod refusals;
mod shutdown;
mod sockets;
mod systemd;
