//! The grammar of SQL92 expressions.

use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::collections::BTreeMap;

use super::condition::{Condition, EQUAL, Operand, Place, Value, compare};

/// The properties that an expression uses, each with its index.
pub type PropertyIndexes = BTreeMap<String, usize>;

/// Maximum nesting of parentheses and `NOT`. Parsing and evaluation are recursive.
const DEPTH_MAX: usize = 64;
const TOO_DEEP: &str = "at most 64 levels of parentheses and NOT";

const KEYWORDS: [&str; 12] = [
    "NOT",
    "AND",
    "OR",
    "BETWEEN",
    "IN",
    "TRUE",
    "FALSE",
    "NULL",
    "IS",
    "CONTAINS",
    "STARTSWITH",
    "ENDSWITH",
];

peg::parser! {
    pub grammar sql(names: &mut PropertyIndexes) for str {
        pub rule expression() -> Condition = _ whole:any(0) { whole }

        rule any(depth: usize) -> Condition
            = parts:(all(depth) ++ key("OR")) { joined(parts, Condition::Any) }

        rule all(depth: usize) -> Condition
            = parts:(factor(depth) ++ key("AND")) { joined(parts, Condition::All) }

        rule factor(depth: usize) -> Condition
            = key("NOT") depth:deeper(depth) inner:factor(depth) { inner.negated_if(true) }
            / left:operand() test:test(&left) { test }
            / "(" _ depth:deeper(depth) inner:any(depth) ")" _ { inner }
            / alone:(boolean() / property()) { Condition::Alone(alone) }

        rule deeper(depth: usize) -> usize
            = {? (depth < DEPTH_MAX).then_some(depth + 1).ok_or(TOO_DEEP) }

        rule test(left: &Operand) -> Condition
            = not:("=" { false } / "<>" { true }) _ right:operand()
                { Condition::Compare(left.clone(), EQUAL, right).negated_if(not) }
            / ways:order() _ right:operand() {? ordered(left, ways, right) }
            / key("IS") not:not() key("NULL") { Condition::IsNull(left.clone()).negated_if(not) }
            / not:not() key("BETWEEN") low:operand() key("AND") high:operand()
                {? between(left, not, low, high) }
            / not:not() key("IN") "(" _ texts:(text() ++ ("," _)) ")" _
                { Condition::In(left.clone(), texts.into_iter().collect()).negated_if(not) }
            / not:not() place:place() part:text()
                { Condition::Has(left.clone(), place, part, !not) }

        rule not() -> bool = key("NOT") { true } / { false }

        rule order() -> &'static [Ordering]
            = ">=" { &[Greater, Equal][..] } / ">" { &[Greater][..] }
            / "<=" { &[Less, Equal][..] } / "<" { &[Less][..] }

        rule place() -> Place
            = key("STARTSWITH") { Place::Start } / key("ENDSWITH") { Place::End }
            / key("CONTAINS") { Place::Anywhere }

        rule operand() -> Operand = bare() / "(" _ inner:bare() ")" _ { inner }

        rule bare() -> Operand
            = text:text() { Operand::Text(text) } / number:number() { Operand::Constant(number) }
            / boolean() / property()

        rule boolean() -> Operand
            = truth:(key("TRUE") { true } / key("FALSE") { false })
                { Operand::Constant(Value::Boolean(truth)) }

        rule property() -> Operand
            = quiet! { name:word() {? property(name, names) } } / expected!("a property")

        rule text() -> String
            = "'" text:$(quiet! { ("''" / [^ '\''])* }) "'" _ { text.replace("''", "'") }

        rule number() -> Value<'static>
            = quiet! {
                sign:$(['+' | '-']?) _
                digits:$(['0'..='9' | '.']+ (['e' | 'E'] ['+' | '-']? ['0'..='9']+)?) ['l' | 'L']? _
                    {? number(&[sign, digits].concat()) }
            } / expected!("a 64-bit number")

        rule key(key: &'static str)
            = quiet! { word:word() {? word.eq_ignore_ascii_case(key).ok_or(key) } }
            / expected!(key)

        rule word() -> &'input str = word:$(letter() (letter() / ['0'..='9'])*) _ { word }

        rule letter() = ['a'..='z' | 'A'..='Z' | '_' | '$']

        rule _
            = quiet! { ([' ' | '\t' | '\n' | '\r' | '\x0c'] / "--" [^ '\n' | '\r']*
                / "/*" (!"*/" [_])* "*/")* }
    }
}

fn joined(mut parts: Vec<Condition>, join: fn(Vec<Condition>) -> Condition) -> Condition {
    match parts.len() {
        1 => parts.remove(0),
        _ => join(parts),
    }
}

fn property(name: &str, names: &mut PropertyIndexes) -> Result<Operand, &'static str> {
    if KEYWORDS.iter().any(|key| name.eq_ignore_ascii_case(key)) {
        return Err("a property");
    }
    let next = names.len();
    Ok(Operand::Property(
        *names.entry(name.to_string()).or_insert(next),
    ))
}

fn number(text: &str) -> Result<Value<'static>, &'static str> {
    let number = if text.contains(['.', 'e', 'E']) {
        text.parse()
            .ok()
            .filter(|float: &f64| float.is_finite())
            .map(Value::Float)
    } else {
        text.parse().ok().map(Value::Integer)
    };
    number.ok_or("a number")
}

fn ordered(
    left: &Operand,
    ways: &'static [Ordering],
    right: Operand,
) -> Result<Condition, &'static str> {
    let has_no_order = |side: &Operand| {
        matches!(
            side,
            Operand::Text(_) | Operand::Constant(Value::Boolean(_))
        )
    };
    if has_no_order(left) || has_no_order(&right) {
        Err("a number or a property on each side of <, > and BETWEEN")
    } else {
        Ok(Condition::Compare(left.clone(), ways, right))
    }
}

fn between(
    value: &Operand,
    not: bool,
    low: Operand,
    high: Operand,
) -> Result<Condition, &'static str> {
    if let (false, Operand::Constant(low), Operand::Constant(high)) = (not, &low, &high)
        && compare(*low, *high).is_ok_and(Ordering::is_gt)
    {
        return Err("the lower bound of BETWEEN first");
    }
    let above = ordered(value, &[Greater, Equal], low)?;
    let below = ordered(value, &[Less, Equal], high)?;
    Ok(Condition::All(vec![above, below]).negated_if(not))
}
