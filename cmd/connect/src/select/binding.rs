//! Checks a condition, and replaces each of its paths by a variable.

use super::condition::{DEPTH_MAX, ENV};
use super::syntax::Prepared;
use crate::json::as_number;
use crate::path::{Path, Step};
use crate::template::Field;
use cel::IdedExpr;
use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};

const NAMES: &str = "topic, level[N] from 1 on, client_id, user, qos, retain, time_ms, payload, content_type, property.NAME, \
                     json, and with `each` also item and index";

const FUNCTIONS: &str = "has, size, contains, startsWith, endsWith, int, double, string and type";

const TYPES: [&str; 8] = ["bool", "bytes", "double", "int", "list", "map", "null_type", "string"];

const ARITHMETIC: [&str; 5] =
    [operators::ADD, operators::SUBSTRACT, operators::MULTIPLY, operators::DIVIDE, operators::NEGATE];
const ORDERINGS: [&str; 4] = [operators::LESS, operators::LESS_EQUALS, operators::GREATER, operators::GREATER_EQUALS];
const EQUALITIES: [&str; 2] = [operators::EQUALS, operators::NOT_EQUALS];
const LOGIC: [&str; 3] = [operators::LOGICAL_AND, operators::LOGICAL_OR, operators::LOGICAL_NOT];

/// A value of the message that the condition uses.
pub(super) struct Input {
    /// As in the condition.
    pub(super) name: String,
    pub(super) variable: String,
    pub(super) field: Field,
    pub(super) usage: Usage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    Any,
    /// It is used like a number, so a text such as `"21.5"` means a number too.
    Number,
    /// The same in a calculation with a constant. That is a double, so a very large whole number must become one too.
    Double,
    /// It is compared with a text, such as a level of the topic. So a number means its digits.
    Text,
    /// It is used like `true` or `false`, so these words and 1 and 0 mean that too.
    Truth,
    /// It is the argument of `has`.
    Presence,
}

pub(super) struct Binder<'a> {
    pub(super) prepared: &'a Prepared,
    /// What to write, if the condition has a habit of another language.
    pub(super) habit: Option<&'static str>,
    pub(super) has_items: bool,
    pub(super) inputs: Vec<Input>,
}

/// The name and the steps of an expression such as `json.a["b"][0]`.
fn as_path(expr: &Expr) -> Option<(&str, Path)> {
    let (mut expr, mut steps) = (expr, Path::new());
    loop {
        let (inner, step) = match expr {
            Expr::Ident(name) => return Some((name, steps.into_iter().rev().collect())),
            Expr::Select(select) => (&*select.operand, Step::bare(&select.field)),
            Expr::Call(call) if call.func_name == operators::INDEX => match &call.args.get(1)?.expr {
                Expr::Literal(LiteralValue::String(key)) => (&call.args[0], Step::exact(key.inner())),
                Expr::Literal(LiteralValue::Int(index)) => (&call.args[0], Step::exact(&index.inner().to_string())),
                _ => return None,
            },
            _ => return None,
        };
        steps.push(step);
        expr = &inner.expr;
    }
}

fn text_of(part: &IdedExpr) -> Option<&str> {
    if let Expr::Literal(LiteralValue::String(text)) = &part.expr { Some(text.inner()) } else { None }
}

/// Whether it is a text, or is joined from one.
fn is_text(part: &IdedExpr) -> bool {
    let is_literal = |it: &IdedExpr| text_of(it).is_some();
    is_literal(part)
        || matches!(&part.expr, Expr::Call(call) if call.func_name == operators::ADD && call.args.iter().any(is_literal))
}

fn is_call(part: &IdedExpr, names: &[&str]) -> bool {
    matches!(&part.expr, Expr::Call(call) if names.contains(&&*call.func_name))
}

/// Whether it is a number, or a list with one.
fn has_number(part: &IdedExpr) -> bool {
    let is_number = |it: &IdedExpr| matches!(it.expr, Expr::Literal(LiteralValue::Int(_) | LiteralValue::Double(_)));
    is_number(part) || matches!(&part.expr, Expr::List(list) if list.elements.iter().any(is_number))
}

/// Whether `test` holds for it, or for a part from which it is calculated.
fn is_calculated_from(part: &IdedExpr, test: fn(&Expr) -> bool) -> bool {
    let mut parts = vec![part];
    while let Some(IdedExpr { expr, .. }) = parts.pop() {
        match expr {
            Expr::Call(call) if ARITHMETIC.contains(&&*call.func_name) => parts.extend(&call.args),
            _ if test(expr) => return true,
            _ => {}
        }
    }
    false
}

/// Whether it is a double or a value of the message, or is calculated from one.
fn may_be_double(part: &IdedExpr) -> bool {
    is_calculated_from(part, |expr| match expr {
        Expr::Literal(LiteralValue::Double(_)) => true,
        Expr::Call(call) if call.func_name == "double" => true,
        _ => as_path(expr).is_some(),
    })
}

fn is_integer(part: &IdedExpr) -> bool {
    let gives_integer = |expr: &Expr| match expr {
        Expr::Call(call) => ["size", "int", operators::MODULO].contains(&&*call.func_name),
        _ => matches!(expr, Expr::Literal(LiteralValue::Int(_))),
    };
    is_calculated_from(part, gives_integer) && !may_be_double(part)
}

/// CEL does not mix integers and doubles in arithmetic. So the `2` in `json.a * 2` becomes `2.0`.
fn widen_integers(call: &mut CallExpr) {
    if ARITHMETIC.contains(&&*call.func_name) && call.args.iter().any(may_be_double) {
        for part in call.args.iter_mut().filter(|part| is_integer(part)) {
            part.expr = match &part.expr {
                Expr::Literal(LiteralValue::Int(whole)) => {
                    Expr::Literal(LiteralValue::Double((*whole.inner() as f64).into()))
                }
                _ => Expr::Call(CallExpr { func_name: "double".to_owned(), target: None, args: vec![part.clone()] }),
            };
        }
    }
}

impl Binder<'_> {
    /// The name of a path, and its field if it has one.
    fn resolve(&self, expr: &Expr) -> Option<(String, Option<Field>)> {
        let (root, steps) = as_path(expr).filter(|(name, _)| !TYPES.contains(name))?;
        let (name, root, first, more) = match self.prepared.path(root) {
            Some(found) => (&*found.text, found.root, &found.path[..], steps.get(1..).unwrap_or_default()),
            None => (root, root, &[][..], &steps[..]),
        };
        let is_known = |field: &Field| match field {
            Field::Item(_) | Field::Index => self.has_items,
            Field::Id | Field::Time | Field::TimeNs | Field::Tenant(_) | Field::PayloadBase64 => false,
            _ => true,
        };
        let name = more.iter().fold(name.to_owned(), |name, step| name + "." + &step.key);
        Some((name, Field::at(root, [first, more].concat(), "").filter(is_known)))
    }

    fn field(&self, part: &IdedExpr) -> Option<Field> {
        self.resolve(&part.expr)?.1
    }

    /// How a call uses its arguments.
    fn usage_in(&self, call: &CallExpr) -> Result<Usage, String> {
        let name = &*call.func_name;
        if name.starts_with(char::is_alphabetic) {
            let remedy = || self.habit.map_or_else(|| format!("there are {FUNCTIONS}"), str::to_owned);
            let unknown = || format!("the function {name} is unknown: {}", remedy());
            return ENV.function(name).map(|_| Usage::Any).ok_or_else(unknown);
        }
        if name == operators::MODULO && call.args.iter().any(may_be_double) {
            return Err("% needs whole numbers, as in int(json.count) % 2".to_owned());
        }
        let is_numeric = !call.args.iter().any(is_text) && (ORDERINGS.contains(&name) || ARITHMETIC.contains(&name));
        let is_always_text = |part: &IdedExpr| {
            use Field::{ClientId, ContentType, Level, Property, Topic, User};
            matches!(self.field(part), Some(Topic | Level(_) | ClientId | User | ContentType | Property(_)))
        };
        let equals = |test: &dyn Fn(&IdedExpr) -> bool| EQUALITIES.contains(&name) && call.args.iter().any(test);
        let is_in_texts = name == operators::IN
            && matches!(&call.args[..], [_, IdedExpr { expr: Expr::List(list), .. }] if list.elements.iter().all(is_text));
        Ok(if is_numeric && ARITHMETIC.contains(&name) && call.args.iter().any(has_number) {
            Usage::Double
        } else if is_numeric || call.args.iter().any(has_number) {
            Usage::Number
        } else if equals(&is_always_text) || equals(&is_text) || is_in_texts {
            Usage::Text
        } else if LOGIC.contains(&name) || equals(&|it| matches!(it.expr, Expr::Literal(LiteralValue::Boolean(_)))) {
            Usage::Truth
        } else {
            Usage::Any
        })
    }

    fn mistake_in(&self, call: &CallExpr, depth: u16) -> Option<&'static str> {
        let (name, parts) = (&*call.func_name, || call.target.as_deref().into_iter().chain(&call.args));
        let names = |wanted: Field| parts().any(|part| self.field(part).as_ref() == Some(&wanted));
        if depth == 1 && ARITHMETIC.contains(&name) {
            Some("the result is neither true nor false: compare it with something")
        } else if name == operators::DIVIDE
            && call.args.iter().all(is_integer)
            && !parts().any(|it| is_call(it, &["int"]))
        {
            Some("this divides whole numbers, and drops the remainder: write 9.0 / 5, or size(json.list) / 2.0")
        } else if names(Field::Topic) && parts().filter_map(text_of).any(|text| text.contains(['+', '#'])) {
            Some("a topic has no wildcards: put them into filters, or compare levels, as in level[3] == \"state\"")
        } else if names(Field::Retain) && EQUALITIES.contains(&name) && parts().any(|it| has_number(it) || is_text(it))
        {
            Some("retain is true or false")
        } else if ORDERINGS.contains(&name) && parts().filter_map(text_of).any(|text| as_number(text).is_some()) {
            Some("this compares texts, in which \"4\" is above \"30\": write the number without quotes")
        } else if ORDERINGS.contains(&name) && parts().any(|part| is_call(part, &ORDERINGS)) {
            Some("write a range as json.a > 1 && json.a < 2")
        } else if LOGIC.contains(&name) && parts().any(|it| has_number(it) || is_text(it)) {
            Some("each side of && and || needs its own comparison. For several values, write json.a in [\"x\", \"y\"]")
        } else if parts().any(|part| is_call(part, &["type"])) && parts().any(is_text) {
            Some("a type has no quotes: double for a number, string, bool, list or map")
        } else if name == "contains"
            && parts().filter_map(text_of).any(|text| text.trim_matches('|').contains('|'))
            && names(Field::Topic)
        {
            Some("there are no regular expressions: join several tests with ||")
        } else {
            None
        }
    }

    pub(super) fn bind(&mut self, expr: &mut Expr, usage: Usage, depth: u16) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!("it is nested more than {DEPTH_MAX} levels deep"));
        }
        if let Some((name, field)) = self.resolve(expr) {
            let field = field.ok_or_else(|| format!("{name} is unknown: there are {NAMES}. Text needs quotes"))?;
            let usage = if matches!(expr, Expr::Select(select) if select.test) { Usage::Presence } else { usage };
            let variable = format!("input{}", self.inputs.len());
            *expr = Expr::Ident(variable.clone());
            self.inputs.push(Input { name, variable, field, usage });
            return Ok(());
        }
        let (usage, parts): (_, Vec<&mut IdedExpr>) = match expr {
            Expr::Literal(_) | Expr::Ident(_) => return Ok(()),
            Expr::Call(call) => {
                if let Some(mistake) = self.mistake_in(call, depth) {
                    return Err(mistake.to_owned());
                }
                widen_integers(call);
                (self.usage_in(call)?, call.target.as_deref_mut().into_iter().chain(&mut call.args).collect())
            }
            Expr::List(list) => (Usage::Any, list.elements.iter_mut().collect()),
            Expr::Select(select) if matches!(select.operand.expr, Expr::Literal(_)) => {
                return Err("a number or a text has no keys".to_owned());
            }
            Expr::Select(select) => (Usage::Any, vec![&mut select.operand]),
            Expr::Comprehension(_) => return Err("it cannot have loops: use `each` to test each element".to_owned()),
            Expr::Map(_) | Expr::Struct(_) | Expr::Unspecified => return Err("it cannot build objects".to_owned()),
        };
        parts.into_iter().try_for_each(|part| self.bind(&mut part.expr, usage, depth + 1))
    }
}
