//! The table of users, and the changes that the log applies to it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::policy::{Pattern, Policies, PolicyType};
use super::secret::{Credentials, Secret};

const USERS_MAX: usize = 10_000;
/// The maximum number of policy entries and source networks of one user, and of all users.
const ENTRIES_PER_USER_MAX: usize = 2_000;
const ENTRIES_MAX: usize = 100_000;
const NAME_BYTES_MAX: usize = 128;
const PASSWORD_BYTES_MAX: usize = 256;

/// Identifies a user with one password. A new password, or disabling the user, ends the id, and it
/// is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LoginId(u64);

impl LoginId {
    /// Returns the text that stored idempotency keys hash. It must never change.
    pub fn stable_text(self) -> String {
        format!("LoginId({})", self.0)
    }
}

/// A user with its policies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The name, which clients send as `AccessKey`.
    pub name: String,
    /// The password. Signatures need the password itself, so it cannot be stored as a hash.
    pub password: Secret,
    /// Whether the user has every right, whatever its policies say.
    pub is_super: bool,
    /// The current login, or `None` if the user is disabled.
    pub login: Option<LoginId>,
    /// The user's policies.
    pub policies: Policies,
}

/// The settings of a user in a request. `None` keeps the current or the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserFields {
    /// The password.
    pub password: Option<Secret>,
    /// Whether the user is a Super user. The default is false.
    pub is_super: Option<bool>,
    /// Whether the user may log in. The default is true.
    pub is_enabled: Option<bool>,
}

/// A change of one user. Every change is idempotent, because `mqadmin` sends it to every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Creates the user. Succeeds if an identical user exists.
    Create(UserFields),
    /// Changes the given settings.
    Update(UserFields),
    /// Deletes the user with its policies. Succeeds if the user is absent.
    Delete,
    /// Adds entries to the policies. An entry replaces the entry for the same resource.
    Allow(Policies),
    /// Removes one entry, or all entries. Succeeds if they are absent.
    Revoke(Option<(PolicyType, Pattern)>),
    /// Creates a Super user of a configuration file, at most once for each name. If the user exists
    /// or there is no password, the name is only recorded.
    Initialize(Option<Secret>),
}

quorumlog_tagged::tagged!(Change {
    0 => Create(fields),
    1 => Update(fields),
    2 => Delete,
    3 => Allow(policies),
    4 => Revoke(entry),
    5 => Initialize(secret),
});

/// The reason why a change is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The name is invalid.
    #[error("a user name needs 1 to {NAME_BYTES_MAX} visible ASCII characters")]
    Name,
    /// The password is missing or invalid.
    #[error("a password needs 1 to {PASSWORD_BYTES_MAX} bytes")]
    Password,
    /// Another user has the name.
    #[error("the user exists with other settings: update it instead")]
    Exists,
    /// The user does not exist.
    #[error("the user does not exist: create it first")]
    Missing,
    /// The author of the change is not a Super user.
    #[error("only a Super user may create or change a Super user")]
    NeedsSuper,
    /// The change would lock all administrators out.
    #[error("this is the last enabled Super user: create another Super user first")]
    LastSuper,
    /// The table is full.
    #[error(
        "the limit is {USERS_MAX} users, with {ENTRIES_PER_USER_MAX} policy entries and source \
         addresses each and {ENTRIES_MAX} in total: delete some, or use prefixes"
    )]
    Full,
}

quorumlog_tagged::tagged!(ChangeError {
    0 => Name,
    1 => Password,
    2 => Exists,
    3 => Missing,
    4 => NeedsSuper,
    5 => LastSuper,
    6 => Full,
});

/// All users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredUsers", into = "StoredUsers")]
pub struct Users {
    by_name: BTreeMap<String, User>,
    names: BTreeMap<LoginId, String>,
    logins_issued: u64,
    initialized: BTreeSet<String>,
}

/// The checkpoint encoding of [`Users`], without the indexes.
#[derive(Serialize, Deserialize)]
struct StoredUsers {
    users: Vec<User>,
    logins_issued: u64,
    initialized: BTreeSet<String>,
}

impl From<Users> for StoredUsers {
    fn from(users: Users) -> StoredUsers {
        StoredUsers {
            users: users.by_name.into_values().collect(),
            logins_issued: users.logins_issued,
            initialized: users.initialized,
        }
    }
}

impl From<StoredUsers> for Users {
    fn from(stored: StoredUsers) -> Users {
        let by_login = |user: &User| Some((user.login?, user.name.clone()));
        let by_name = |user: User| (user.name.clone(), user);
        Users {
            names: stored.users.iter().filter_map(by_login).collect(),
            by_name: stored.users.into_iter().map(by_name).collect(),
            logins_issued: stored.logins_issued,
            initialized: stored.initialized,
        }
    }
}

impl User {
    fn is_administrator(&self) -> bool {
        self.is_super && self.login.is_some()
    }

    fn entries(&self) -> usize {
        let entries = self.policies.0.values();
        entries.map(|entry| 1 + entry.sources.len()).sum()
    }

    /// Returns the user with new settings. `next` is its login if the current login ends.
    fn with(mut self, fields: UserFields, next: LoginId) -> User {
        let is_enabled = fields.is_enabled.unwrap_or(self.login.is_some());
        if let Some(password) = fields.password.filter(|new| *new != self.password) {
            (self.password, self.login) = (password, None);
        }
        self.login = is_enabled.then(|| self.login.unwrap_or(next));
        self.is_super = fields.is_super.unwrap_or(self.is_super);
        self
    }
}

impl Users {
    /// Returns the user with this name.
    pub fn get(&self, name: &str) -> Option<&User> {
        self.by_name.get(name)
    }

    /// Returns the user of a login that has not ended.
    pub fn of_login(&self, login: LoginId) -> Option<&User> {
        self.get(self.names.get(&login)?)
    }

    /// Iterates over the users by name.
    pub fn iter(&self) -> impl Iterator<Item = &User> {
        self.by_name.values()
    }

    /// Returns the names that [`Change::Initialize`] has recorded. They outlive their users.
    pub fn initialized(&self) -> &BTreeSet<String> {
        &self.initialized
    }

    /// Checks the form of a user name.
    ///
    /// # Errors
    ///
    /// Returns [`ChangeError::Name`].
    pub fn check_name(name: &str) -> Result<(), ChangeError> {
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.ok_or(ChangeError::Name)
    }

    /// Checks the form of a user name and a password.
    ///
    /// # Errors
    ///
    /// Returns [`ChangeError::Name`] or [`ChangeError::Password`].
    pub fn check_credentials(credentials: &Credentials) -> Result<(), ChangeError> {
        Users::check_name(&credentials.username)?;
        check_password(&credentials.password)
    }

    /// Applies a change to the user `name`. `by_super` states whether a Super user requested it.
    ///
    /// # Errors
    ///
    /// Returns the reason if the change is rejected. The table is then unchanged.
    pub fn apply(&mut self, name: &str, change: Change, by_super: bool) -> Result<(), ChangeError> {
        Users::check_name(name)?;
        let before = self.by_name.get(name);
        // This check comes first, or the result would reveal whether a guessed password is right.
        if !by_super && before.is_some_and(|user| user.is_super) {
            return Err(ChangeError::NeedsSuper);
        }
        let initializes = matches!(change, Change::Initialize(_));
        if initializes && self.initialized.contains(name) {
            return Ok(());
        }
        let after = changed(name, before, change, LoginId(self.logins_issued))?;
        self.check(name, after.as_ref(), by_super)?;
        if initializes {
            self.initialized.insert(name.to_string());
        }
        if let Some(login) = self.by_name.remove(name).and_then(|user| user.login) {
            self.names.remove(&login);
        }
        if let Some(user) = after {
            self.logins_issued += 1;
            self.names
                .extend(user.login.map(|id| (id, name.to_string())));
            self.by_name.insert(name.to_string(), user);
        }
        Ok(())
    }

    /// Checks the table as it would be with `after` in place of the user `name`.
    fn check(&self, name: &str, after: Option<&User>, by_super: bool) -> Result<(), ChangeError> {
        let all = || self.iter().filter(|user| user.name != name).chain(after);
        let was_administrator = self.get(name).is_some_and(User::is_administrator);
        if was_administrator && !all().any(User::is_administrator) {
            return Err(ChangeError::LastSuper);
        }
        let Some(user) = after else { return Ok(()) };
        check_password(&user.password)?;
        if user.is_super && !by_super {
            Err(ChangeError::NeedsSuper)
        } else if all().count() > USERS_MAX
            || user.entries() > ENTRIES_PER_USER_MAX
            || all().map(User::entries).sum::<usize>() > ENTRIES_MAX
        {
            Err(ChangeError::Full)
        } else {
            Ok(())
        }
    }
}

fn check_password(password: &Secret) -> Result<(), ChangeError> {
    let is_valid = (1..=PASSWORD_BYTES_MAX).contains(&password.expose().len());
    is_valid.ok_or(ChangeError::Password)
}

/// Returns a user after a change, or `None` if there is no such user afterwards.
fn changed(
    name: &str,
    before: Option<&User>,
    change: Change,
    next: LoginId,
) -> Result<Option<User>, ChangeError> {
    Ok(match (change, before.cloned()) {
        (Change::Create(fields), before) => {
            let blank = User {
                name: name.to_string(),
                password: Secret::new(""),
                is_super: false,
                login: Some(next),
                policies: Policies::default(),
            };
            let new = blank.with(fields, next);
            let settings =
                |user: &User| (user.password.clone(), user.is_super, user.login.is_some());
            match before {
                Some(before) if settings(&before) != settings(&new) => {
                    return Err(ChangeError::Exists);
                }
                before => before.or(Some(new)),
            }
        }
        (Change::Initialize(password @ Some(_)), None) => {
            let fields = UserFields {
                password,
                is_super: Some(true),
                is_enabled: None,
            };
            changed(name, None, Change::Create(fields), next)?
        }
        (Change::Initialize(_), before) => before,
        (Change::Delete, _) | (Change::Revoke(_), None) => None,
        (Change::Update(_) | Change::Allow(_), None) => return Err(ChangeError::Missing),
        (Change::Update(fields), Some(user)) => Some(user.with(fields, next)),
        (Change::Allow(policies), Some(mut user)) => {
            user.policies.0.extend(policies.0);
            Some(user)
        }
        (Change::Revoke(entry), Some(mut user)) => {
            let entries = &mut user.policies.0;
            entries.retain(|key, _| entry.as_ref().is_some_and(|entry| entry != key));
            Some(user)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(password: &str, is_super: bool) -> UserFields {
        UserFields {
            password: Some(Secret::new(password)),
            is_super: Some(is_super),
            is_enabled: None,
        }
    }

    fn enabled(is_enabled: bool) -> Change {
        Change::Update(UserFields {
            is_enabled: Some(is_enabled),
            ..UserFields::default()
        })
    }

    #[test]
    fn changes_are_idempotent_and_protect_super_users() {
        use ChangeError::*;
        let create = |password, is_super| Change::Create(fields(password, is_super));
        let mut users = Users::default();
        for (name, change, by_super, result) in [
            ("root", create("r", true), false, Err(NeedsSuper)),
            ("root", create("r", true), true, Ok(())),
            ("root", create("r", true), true, Ok(())),
            ("root", create("x", true), true, Err(Exists)),
            ("root", create("x", false), false, Err(NeedsSuper)),
            (
                "root",
                Change::Update(fields("x", false)),
                false,
                Err(NeedsSuper),
            ),
            ("root", Change::Delete, false, Err(NeedsSuper)),
            ("root", Change::Delete, true, Err(LastSuper)),
            ("root", enabled(false), true, Err(LastSuper)),
            ("a b", create("b", false), false, Err(Name)),
            ("bob", create("", false), false, Err(Password)),
            ("bob", enabled(true), false, Err(Missing)),
            (
                "bob",
                Change::Allow(Policies::default()),
                false,
                Err(Missing),
            ),
            ("bob", Change::Revoke(None), false, Ok(())),
            ("bob", create("b", false), false, Ok(())),
            (
                "bob",
                Change::Update(fields("b", true)),
                false,
                Err(NeedsSuper),
            ),
            ("bob", Change::Update(fields("b", true)), true, Ok(())),
            ("root", Change::Delete, true, Ok(())),
            ("root", Change::Delete, true, Ok(())),
        ] {
            let before = users.clone();
            assert_eq!(
                users.apply(name, change.clone(), by_super),
                result,
                "{name} {change:?}"
            );
            assert!(result.is_ok() || users == before);
        }
    }

    #[test]
    fn an_initial_user_is_created_once_and_replaces_no_user() {
        let initialize = || Change::Initialize(Some(Secret::new("initial")));
        let mut users = Users::default();
        for (name, change, is_super) in [
            ("first", initialize(), Some(true)),
            ("second", initialize(), Some(true)),
            ("first", Change::Delete, None),
            ("first", initialize(), None),
            ("bob", Change::Create(fields("b", false)), Some(false)),
            ("bob", initialize(), Some(false)),
            ("bob", Change::Delete, None),
            ("bob", initialize(), None),
            ("salvaged", Change::Initialize(None), None),
            ("salvaged", initialize(), None),
        ] {
            users.apply(name, change, true).unwrap();
            assert_eq!(
                users.get(name).map(|user| user.is_super),
                is_super,
                "{name}"
            );
        }
    }

    #[test]
    fn a_login_ends_with_its_password_and_never_returns() {
        let mut users = Users::default();
        let mut ended = Vec::new();
        for (change, keeps_login) in [
            (Change::Create(fields("one", false)), false),
            (Change::Update(fields("one", false)), true),
            (Change::Revoke(None), true),
            (Change::Update(fields("two", false)), false),
            (enabled(false), false),
            (enabled(true), false),
            (Change::Delete, false),
            (Change::Create(fields("two", false)), false),
        ] {
            let before = users.get("bob").and_then(|user| user.login);
            users.apply("bob", change, false).unwrap();
            match before {
                Some(login) if keeps_login => assert!(users.of_login(login).is_some()),
                login => ended.extend(login),
            }
            assert!(ended.iter().all(|login| users.of_login(*login).is_none()));
        }
    }
}
