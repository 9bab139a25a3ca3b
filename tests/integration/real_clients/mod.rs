//! Unmodified clients against a group of real processes, through the leader's death. The C++ client comes
//! as a Python wheel, the Java client as jars; both are installed below the target directory.

mod cpp;
mod history;
mod java;
mod mqadmin;
mod name_server;
mod pauses;
mod script;
mod switch;
