//! Tests of SQL92 parsing and evaluation.

use super::*;

fn matches(text: &str) -> bool {
    let properties = "a=5;b=7;f=1.5;s=it's;t=True;big=5000000000;TAGS=A";
    let properties = properties.replace('=', "\x01").replace(';', "\x02");
    let sql = Sql::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
    sql.matches(Properties(properties.as_bytes()))
}

#[test]
fn an_expression_is_true_false_or_unknown() {
    let true_ones = "a = 5; a = '5'; a <> 6; a>=5; a <= 5L; 4 < a; a > (-1); a < b; f > 1.; f = \
                     .15e1; big > 4000000000; s = 'it''s'; t = TRUE; s = false; a between 5 AND \
                     6; a NOT BETWEEN 6 AND b; TAGS in ('B', 'A'); a NOT IN ('6'); x IS NULL; a \
                     IS NOT NULL; s CONTAINS 't'; s STARTSWITH 'it'; s NOT ENDSWITH 'it'; x = 1 \
                     OR a = 5; x = y; a = 5 OR a = 6 AND b = 0; NOT a = 6; a = 5 OR s > 1; a /* \
                     is */ = 5 -- five\n; android IS NULL; TRUE";
    let false_ones = "a > 5; a < 5; a = '05'; a = x; A IS NOT NULL; x = 1 AND a = 6; (a = 5 OR a \
                      = 6) AND b = 0; t; x CONTAINS 'a'; x NOT CONTAINS 'a'; s CONTAINS ''; a \
                      BETWEEN 6 AND 7";
    let neither = "x = 1; x <> 1; x > 1; a > x; x IN ('a'); x BETWEEN 1 AND 2; x; x = 1 AND a = \
                   5; x = 1 OR a = 6; s > 1; s > 1 OR a = 5; f > 1; big > 1";
    for (texts, wanted) in [
        (true_ones, (true, false)),
        (false_ones, (false, true)),
        (neither, (false, false)),
    ] {
        for text in texts.split(';') {
            assert_eq!(
                (matches(text), matches(&format!("NOT ({text})"))),
                wanted,
                "{text}"
            );
        }
    }
}

#[test]
fn a_syntax_error_lists_the_expected_tokens() {
    for (text, words) in [
        ("", "a property"),
        ("a >", "column 4"),
        ("a = NULL", "a property"),
        ("a > 'b'", "a number or a property"),
        ("a BETWEEN 2 AND 1", "lower bound"),
        ("a IN (1)", "column 7"),
        ("a = 'b", "column 7"),
        ("a = 99999999999999999999", "64-bit"),
        ("(a = 1", "\")\""),
        ("a = 1 b = 2", "AND"),
        ("a LIKE 'b%'", "STARTSWITH"),
        ("5", "column 2"),
        (&"(".repeat(60_000), "64 levels"),
        (&"NOT ".repeat(15_000), "64 levels"),
        (&["a=1"; 1_025].join(" OR "), "1024 comparisons"),
    ] {
        let error = Sql::parse(text).expect_err(text).to_string();
        assert!(error.contains(words), "{text:.40}: {error}");
    }
}

#[test]
fn expressions_at_the_limits_are_accepted() {
    assert!(matches(&format!(
        "{}a=5{}",
        "(b=7 AND ".repeat(64),
        ")".repeat(64)
    )));
    assert!(matches(&["a=5"; 1_024].join(" AND ")));
}
