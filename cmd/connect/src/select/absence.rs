//! Finds the conditions that leave out a message without some value, although their author would expect it to pass.
//!
//! `json.mode != "test"` is false without `mode`, because it depends on a missing value. Most people read it as true.

use cel::IdedExpr;
use cel::common::ast::{Expr, LiteralValue, operators};

/// What people would expect, and what the condition gives. `None` if that depends on the missing value.
type Outcome = (bool, Option<bool>);

const EITHER: [Outcome; 2] = [(true, Some(true)), (false, Some(false))];

/// How a variable stands to the missing value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    Unrelated,
    IsMissing,
    /// It is the result of `has`.
    IsPresence,
}

/// Whether the condition can surprise when the value is missing.
pub(super) fn surprises(condition: &Expr, relation: &dyn Fn(&str) -> Relation) -> bool {
    outcomes(condition, relation).contains(&(true, None))
}

fn not((expected, actual): Outcome) -> Outcome {
    (!expected, actual.map(|holds| !holds))
}

fn and(one: Outcome, other: Outcome) -> Outcome {
    let is_false = one.1 == Some(false) || other.1 == Some(false);
    (one.0 && other.0, if is_false { Some(false) } else { one.1.and(other.1) })
}

fn outcomes(expr: &Expr, relation: &dyn Fn(&str) -> Relation) -> Vec<Outcome> {
    let combine = |parts: &[IdedExpr], join: fn(Outcome, Outcome) -> Outcome| {
        let joined = parts.iter().map(|part| outcomes(&part.expr, relation)).reduce(|ones, others| {
            let mut all = Vec::from_iter(ones.iter().flat_map(|one| others.iter().map(|other| join(*one, *other))));
            bifro_core::sort::ascending(&mut all);
            all.dedup();
            all
        });
        joined.unwrap_or_default()
    };
    match expr {
        Expr::Call(call) => match &*call.func_name {
            operators::LOGICAL_AND => combine(&call.args, and),
            operators::LOGICAL_OR => combine(&call.args, |one, other| not(and(not(one), not(other)))),
            operators::LOGICAL_NOT => combine(&call.args, and).into_iter().map(not).collect(),
            name if uses_missing(expr, relation) => {
                let has_null = call.args.iter().any(|it| matches!(it.expr, Expr::Literal(LiteralValue::Null)));
                vec![(name == if has_null { operators::EQUALS } else { operators::NOT_EQUALS }, None)]
            }
            _ => EITHER.into(),
        },
        Expr::Ident(name) if relation(name) == Relation::IsPresence => vec![(false, Some(false))],
        Expr::Ident(name) if relation(name) == Relation::IsMissing => vec![(false, None)],
        _ => EITHER.into(),
    }
}

/// Whoever writes `a ? b : c` has thought of the cases.
fn uses_missing(expr: &Expr, relation: &dyn Fn(&str) -> Relation) -> bool {
    let uses = |part: &IdedExpr| uses_missing(&part.expr, relation);
    match expr {
        Expr::Ident(name) => relation(name) == Relation::IsMissing,
        Expr::Call(call) if call.func_name == operators::CONDITIONAL => false,
        Expr::Call(call) => call.target.as_deref().is_some_and(uses) || call.args.iter().any(uses),
        _ => false,
    }
}
