//! The query string of a request, and the paging of tables.

use std::collections::BTreeMap;
use std::str::FromStr;

use hyper::{Request, StatusCode};
use serde_json::{Value, json};

use crate::store::StoreError;

/// The number of rows in one page of a table.
pub(super) const PAGE_ROWS: usize = 50;

/// The reason why a query of the web page has no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    #[error("the parameter {0} is invalid: use a whole number")]
    NotANumber(&'static str),
    #[error("this node has no {0}: check the name, or open the page of another broker group")]
    NotFound(String),
    #[error("more than {0} queues of this topic hold messages: browse one queue at a time")]
    TooManyQueues(usize),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl QueryError {
    pub fn status(&self) -> StatusCode {
        match self {
            QueryError::NotANumber(_) | QueryError::TooManyQueues(_) => StatusCode::BAD_REQUEST,
            QueryError::NotFound(_) => StatusCode::NOT_FOUND,
            QueryError::Store(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// The parameters of a request. Access rules and handlers both use this type, so they agree on the
/// value of a repeated or padded parameter.
pub(super) struct Query(BTreeMap<String, String>);

impl Query {
    pub fn of(request: &Request<()>) -> Query {
        let text = request.uri().query().unwrap_or_default();
        Query(
            form_urlencoded::parse(text.as_bytes())
                .into_owned()
                .collect(),
        )
    }

    /// Returns a parameter without surrounding spaces. A missing parameter is empty.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }

    pub fn number<T: FromStr>(&self, name: &'static str) -> Result<Option<T>, QueryError> {
        let text = Some(self.text(name)).filter(|text| !text.is_empty());
        let number = text.map(str::parse).transpose();
        number.map_err(|_| QueryError::NotANumber(name))
    }

    /// Returns the rows that the parameter `page` selects, or the last page if it is too large.
    /// Pages are numbered from 1. `row` is called only for the selected items.
    pub fn page<T>(&self, all: &[T], row: impl Fn(&T) -> Value) -> Result<Value, QueryError> {
        let pages = all.len().div_ceil(PAGE_ROWS).max(1);
        let page = self.number("page")?.unwrap_or(1_usize).clamp(1, pages);
        let rows = all.iter().skip((page - 1) * PAGE_ROWS).take(PAGE_ROWS);
        let rows = Value::from_iter(rows.map(row));
        Ok(json!({"count": all.len(), "page": page, "pages": pages, "rows": rows}))
    }
}
