//! Tests of filter selection, including the response codes for missing and outdated subscriptions.

use super::*;
use crate::server::remoting::response_code;

fn pull(overrides_subscription: bool, version: i64, text: Option<&str>) -> PullRequest {
    PullRequest {
        group: "g".into(),
        topic: "t".into(),
        overrides_subscription,
        subscription_version: version,
        expression: text.map(str::to_string),
        expression_type: "TAG".into(),
        ..PullRequest::default()
    }
}

fn code(refusal: &Failure) -> i32 {
    response_code(refusal.cause().unwrap())
}

fn known(expression: &str, version: i64) -> Registered {
    Registered {
        has_conflict: false,
        group: true,
        broadcasting: false,
        is_push: true,
        subscription: Some(Arc::new(SubscriptionData::new(Subscription {
            topic: "t".into(),
            expression: expression.into(),
            expression_type: "TAG".into(),
            version,
        }))),
    }
}

fn tags(text: &str) -> Filter {
    Filter::tags(text).unwrap()
}

#[test]
fn the_filter_comes_from_the_pull_or_the_registered_subscription() {
    let unregistered = Registered::default();
    let no_topic = Registered {
        group: true,
        ..Registered::default()
    };
    let bit = true;
    let a = || Ok(tags("A"));
    let b = || Ok(tags("B"));
    let all = || Ok(Filter::All);
    type Case<'a> = (&'a str, PullRequest, Registered, Result<Filter, i32>);
    let cases: Vec<Case<'_>> = vec![
        (
            "bit: own text",
            pull(bit, 0, Some("A")),
            unregistered.clone(),
            a(),
        ),
        (
            "bit: own text before the registered text",
            pull(bit, 0, Some("A")),
            known("B", 9),
            a(),
        ),
        (
            "bit: absent is all",
            pull(bit, 0, None),
            unregistered.clone(),
            all(),
        ),
        (
            "bit: empty selects the registered text",
            pull(bit, 0, Some("")),
            known("B", 1),
            b(),
        ),
        (
            "bit: no tag",
            pull(bit, 0, Some("||")),
            unregistered.clone(),
            Err(23),
        ),
        (
            "no bit: unknown group",
            pull(false, 0, None),
            unregistered.clone(),
            Err(24),
        ),
        (
            "no bit: unknown group, with text",
            pull(false, 0, Some("A")),
            unregistered,
            Err(24),
        ),
        (
            "no bit: unknown topic",
            pull(false, 0, None),
            no_topic,
            Err(24),
        ),
        (
            "no bit: same version",
            pull(false, 5, None),
            known("B", 5),
            b(),
        ),
        (
            "no bit: newer registration",
            pull(false, 4, Some("A")),
            known("B", 5),
            b(),
        ),
        (
            "no bit: newer pull, no text",
            pull(false, 6, None),
            known("B", 5),
            Err(25),
        ),
        (
            "no bit: newer pull, empty text",
            pull(false, 6, Some("")),
            known("B", 5),
            Err(25),
        ),
        (
            "no bit: newer pull, with text",
            pull(false, 6, Some("A")),
            known("B", 5),
            a(),
        ),
        (
            "Go: empty text, version 0",
            pull(false, 0, Some("")),
            known("B", 5),
            b(),
        ),
        (
            "the registered expression is *",
            pull(false, 0, Some("")),
            known("*", 5),
            all(),
        ),
    ];
    for (what, pull, registered, expected) in cases {
        let got = filter_of(&pull, &registered, true, false).map_err(|refusal| code(&refusal));
        assert_eq!(got, expected, "{what}");
    }
}

#[test]
fn only_java_pulls_by_tag_are_served_before_their_heartbeat() {
    let late = |pull: &PullRequest, known: &Registered, language| {
        let refusal = filter_of(pull, known, true, false).expect_err("refused");
        may_serve_unfiltered(&refusal, pull, language)
    };
    let unregistered = Registered::default();
    let by_tag = pull(false, 5, None);
    assert!(late(&by_tag, &unregistered, Language::JAVA));
    assert!(late(&by_tag, &known("A", 4), Language::JAVA));
    assert!(!late(&by_tag, &unregistered, Language::GO));
    let by_sql = PullRequest {
        expression_type: "SQL92".into(),
        ..pull(false, 5, None)
    };
    assert!(!late(&by_sql, &unregistered, Language::JAVA));
}

#[test]
fn expression_types_other_than_tag_are_named_in_the_refusal() {
    let mut sql = pull(true, 0, Some("a > 1"));
    sql.expression_type = "SQL92".into();
    let refusal = filter_of(&sql, &Registered::default(), true, false).unwrap_err();
    assert_eq!(code(&refusal), 1);
    assert_eq!(
        refusal.to_string(),
        "The broker does not support consumer to filter message by SQL92: SQL92 needs \
         enablePropertyFilter=true"
    );
    let mut registered = known("a > 1", 1);
    registered.subscription = registered.subscription.map(|known| {
        Arc::new(SubscriptionData::new(Subscription {
            expression_type: "XYZ".into(),
            ..known.data.clone()
        }))
    });
    let refusal = filter_of(&pull(false, 0, None), &registered, true, false).unwrap_err();
    assert_eq!(
        refusal.to_string(),
        "The broker does not support consumer to filter message by XYZ: SQL92 needs \
         enablePropertyFilter=true"
    );
    sql.expression_type = "".into();
    sql.expression = Some("A".into());
    assert!(filter_of(&sql, &Registered::default(), true, false).is_ok());
}

#[test]
fn pulls_share_the_compiled_filter_of_a_subscription() {
    let registered = known(&"A||".repeat(20_000), 1);
    let codes = || match filter_of(&pull(false, 1, None), &registered, true, false) {
        Ok(Filter::Codes(codes)) => codes,
        other => panic!("{other:?}"),
    };
    let (one, other) = (codes(), codes());
    assert_eq!(one.len(), 1);
    assert!(Arc::ptr_eq(&one, &other));
}

#[test]
fn an_oversized_expression_is_rejected_with_the_limit() {
    let of_bytes = |bytes: usize| {
        let text = "a".repeat(bytes);
        let pull = pull(true, 0, Some(&text));
        filter_of(&pull, &Registered::default(), true, false).map(|_| ())
    };
    assert_eq!(of_bytes(EXPRESSION_BYTES_MAX), Ok(()));
    let refusal = of_bytes(EXPRESSION_BYTES_MAX + 1).unwrap_err();
    assert_eq!(code(&refusal), 23);
    assert!(
        refusal.to_string().contains("65536"),
        "{}",
        refusal.to_string()
    );
}

#[test]
fn a_group_that_must_not_broadcast_is_refused() {
    let mut registered = known("*", 1);
    registered.broadcasting = true;
    assert!(filter_of(&pull(false, 0, None), &registered, true, false).is_ok());
    let refusal = filter_of(&pull(false, 0, None), &registered, false, false).unwrap_err();
    assert_eq!(code(&refusal), 16);
}
