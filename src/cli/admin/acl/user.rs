//! `quorumlog user`: lists, creates, changes and deletes users.
//!
//! A password is generated or read from standard input. It is never an argument, because other
//! users of the machine can read arguments.

use quorumlog_client::tls::generate_secret;
use quorumlog_client::{Call, admin};
use quorumlog_protocol::access::Secret;
use quorumlog_protocol::access::wire::UserInfo;
use serde::Serialize;
use serde_json::json;

use crate::CliError;
use crate::admin::cluster::{Cluster, Common, PerGroup};
use crate::args::Confirm;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// List the users
    List(Common),
    /// Create a user, and print its generated password
    Create(UserArgs),
    /// Change the password, the type or the status of a user
    Update {
        #[command(flatten)]
        user: UserArgs,
        /// Generate a new password and print it
        #[arg(long, conflicts_with = "password_stdin")]
        new_password: bool,
    },
    /// Delete a user and its policies
    Delete {
        /// The user's name
        name: String,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct UserArgs {
    /// The user's name, which clients pass as accessKey
    name: String,
    /// Read the password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
    /// Accept a password that is easy to guess, because existing applications use it
    #[arg(long, requires = "password_stdin")]
    allow_weak_password: bool,
    /// A super user has every right; a new user is normal
    #[arg(long = "type", value_parser = ["normal", "super"])]
    user_type: Option<String>,
    /// A disabled user cannot log in; a new user is enabled
    #[arg(long, value_parser = ["enable", "disable"])]
    status: Option<String>,
    #[command(flatten)]
    common: Common,
}

pub(crate) fn run(command: UserCommand) -> Result<(), CliError> {
    match command {
        UserCommand::List(common) => common.run(list),
        UserCommand::Create(user) => put(admin::create_user, !user.password_stdin, &user),
        UserCommand::Update { user, new_password } => {
            if !(new_password || user.password_stdin)
                && user.user_type.is_none()
                && user.status.is_none()
            {
                return Err(CliError::new(
                    "nothing would change. Pass --new-password, --password-stdin, --type or \
                     --status",
                ));
            }
            put(admin::update_user, new_password, &user)
        }
        UserCommand::Delete {
            name,
            confirm,
            common,
        } => common.change(|cluster| delete(cluster, &name, confirm)),
    }
}

fn delete(cluster: &Cluster, name: &str, confirm: Confirm) -> Result<(), CliError> {
    let request = admin::delete_user(name);
    let mut found = find(cluster, name)?;
    let action = format!("delete the user {name} and its policies");
    let json = json!({"user": name});
    if !cluster.confirm(confirm, &found, &json, &action)? {
        return Ok(());
    }
    cluster.apply_to(&mut found, |broker, _| broker.submit(&request))?;
    cluster.print_change(&found, &json, &format!("deleted the user {name}"))
}

/// Returns the broker groups that have the user, and fails if there is none. The broker accepts the
/// removal of an absent user or policy, which would hide a misspelt name.
pub(super) fn find<'a>(
    cluster: &'a Cluster,
    name: &str,
) -> Result<PerGroup<'a, UserInfo>, CliError> {
    let absent = format!("the user {name} does not exist. See `quorumlog user list`");
    cluster.find(|broker| broker.submit(&admin::user(name)), absent)
}

/// One row of `user list`.
#[derive(Serialize)]
struct UserRow {
    user: Option<String>,
    r#type: Option<String>,
    status: Option<String>,
}

fn list(cluster: &Cluster) -> Result<(), CliError> {
    let mut rows = Vec::new();
    for (broker, users) in cluster.ask(|broker| broker.submit(&admin::users(false)))? {
        rows.extend(users.into_iter().map(|user| {
            let row = UserRow {
                user: user.username,
                r#type: user.user_type,
                status: user.user_status,
            };
            cluster.row(broker, row)
        }));
    }
    let columns = ["broker", "user", "type", "status"];
    cluster.print(&rows, &cluster.table(&columns, &rows, "no users"))
}

fn put(
    call: fn(&str, &UserInfo, bool) -> Call<()>,
    generates: bool,
    args: &UserArgs,
) -> Result<(), CliError> {
    let generated = generates
        .then(generate_secret)
        .transpose()
        .map_err(CliError::of)?;
    let given = args.password_stdin.then(read_password).transpose()?;
    let user = UserInfo {
        username: None,
        password: given.or(generated.clone()).map(Secret::new),
        user_type: args.user_type.clone(),
        user_status: args.status.clone(),
    };
    let name = &args.name;
    let request = call(name, &user, args.allow_weak_password);
    args.common.change(|cluster| {
        let saved = cluster.apply(|broker| broker.submit(&request))?;
        let json = cluster.on(&saved, json!({"user": name, "password": generated}));
        let text = match &generated {
            Some(password) => format!("accessKey={name}\nsecretKey={password}"),
            None => format!("saved the user {name}{}", json.suffix()),
        };
        cluster.print(&json, &text)
    })
}

fn read_password() -> Result<String, CliError> {
    let why = match quorumlog_runtime::input::read_line() {
        Ok(line) if !line.is_empty() => return Ok(line),
        Ok(_) => "standard input has no password".to_string(),
        Err(error) => format!("the password cannot be read: {error}"),
    };
    Err(CliError::new(format!("{why}. Write it on the first line")))
}
