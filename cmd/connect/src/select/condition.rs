//! The key `when`: an expression in the Common Expression Language (CEL).
//!
//! Each path such as `json.air.temperature` is replaced by a variable. So only the values that the condition names are
//! converted, and an error can name them. There are no loops, so the size of these values bounds the cost.

use crate::json::{Json, Path, as_number};
use crate::template::{Field, Value as Plain};
use crate::{Limit, Record};
use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};
use cel::parser::PrattParser;
use cel::{Context, Env, ExecutionError, IdedExpr, Value};
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

/// Bytes that a condition may read for all records of one message. Its own text counts for each record.
pub(super) const READ_BYTES_MAX: usize = 8 << 20;

/// Levels of an expression, and of a value that it reads. Both are evaluated by recursion.
const DEPTH_MAX: u16 = 24;

/// Larger whole numbers would lose digits as doubles.
const EXACT_DOUBLE_MAX: u64 = 1 << 53;

/// Characters of a value that an error quotes.
const QUOTED_CHARACTERS_MAX: usize = 40;

static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));

const NAMES: &str = "topic, level[N], client_id, user, qos, retain, payload, content_type, property.NAME, json, and \
                     with `each` also item and index";

const TYPES: [&str; 8] = ["bool", "bytes", "double", "int", "list", "map", "null_type", "string"];

const ARITHMETIC: [&str; 5] =
    [operators::ADD, operators::SUBSTRACT, operators::MULTIPLY, operators::DIVIDE, operators::NEGATE];
const ORDERINGS: [&str; 4] = [operators::LESS, operators::LESS_EQUALS, operators::GREATER, operators::GREATER_EQUALS];

/// A value of the message that the condition uses.
struct Input {
    /// As in the condition.
    name: String,
    variable: String,
    field: Field,
    usage: Usage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    Any,
    /// It is used like a number, so a text such as `"21.5"` means a number too.
    Number,
    /// It is the argument of `has`.
    Presence,
}

pub(super) struct Condition {
    expression: IdedExpr,
    inputs: Vec<Input>,
    source_bytes: usize,
}

/// The name and the steps of an expression such as `json.a["b"][0]`.
fn as_path(expr: &Expr) -> Option<(&str, Path)> {
    let (mut expr, mut steps) = (expr, Path::new());
    loop {
        let (inner, step) = match expr {
            Expr::Ident(name) => return Some((name, steps.into_iter().rev().collect())),
            Expr::Select(select) => (&*select.operand, select.field.clone()),
            Expr::Call(call) if call.func_name == operators::INDEX => match &call.args.get(1)?.expr {
                Expr::Literal(LiteralValue::String(key)) => (&call.args[0], key.inner().to_owned()),
                Expr::Literal(LiteralValue::Int(index)) => (&call.args[0], index.inner().to_string()),
                _ => return None,
            },
            _ => return None,
        };
        steps.push(step.into());
        expr = &inner.expr;
    }
}

fn field(name: &str, path: Path, has_items: bool) -> Option<Field> {
    match (name, &path[..]) {
        ("json", _) => Some(Field::Json(path)),
        ("item", _) if has_items => Some(Field::Item(path)),
        ("index", []) if has_items => Some(Field::Index),
        ("level", [level]) => Field::parse(&format!("topic.{level}"), ""),
        ("property", [name]) => Some(Field::Property(name.clone())),
        ("topic" | "client_id" | "user" | "qos" | "retain" | "payload" | "content_type", []) => Field::parse(name, ""),
        _ => None,
    }
}

/// How a call uses its arguments.
fn usage_in(call: &CallExpr) -> Result<Usage, String> {
    if call.func_name.starts_with(char::is_alphabetic) {
        let unknown = || format!("the function {} is unknown", call.func_name);
        return ENV.function(&call.func_name).map(|_| Usage::Any).ok_or_else(unknown);
    }
    if call.func_name == operators::MODULO && call.args.iter().any(may_be_double) {
        return Err("% needs whole numbers, as in int(json.count) % 2".to_owned());
    }
    let is_numeric =
        !call.args.iter().any(is_text) && ORDERINGS.iter().chain(&ARITHMETIC).any(|it| *it == call.func_name);
    Ok(if is_numeric || call.args.iter().any(has_number) { Usage::Number } else { Usage::Any })
}

/// Whether it is a text, or is joined from one.
fn is_text(part: &IdedExpr) -> bool {
    let is_literal = |it: &IdedExpr| matches!(it.expr, Expr::Literal(LiteralValue::String(_)));
    is_literal(part)
        || matches!(&part.expr, Expr::Call(call) if call.func_name == operators::ADD && call.args.iter().any(is_literal))
}

/// Whether it is a number, or a list with one.
fn has_number(part: &IdedExpr) -> bool {
    let is_number = |it: &IdedExpr| matches!(it.expr, Expr::Literal(LiteralValue::Int(_) | LiteralValue::Double(_)));
    is_number(part) || matches!(&part.expr, Expr::List(list) if list.elements.iter().any(is_number))
}

/// Whether it is a double or a value of the message, or is calculated from one.
fn may_be_double(part: &IdedExpr) -> bool {
    let mut parts = vec![part];
    while let Some(IdedExpr { expr, .. }) = parts.pop() {
        match expr {
            Expr::Call(call) if ARITHMETIC.contains(&&*call.func_name) => parts.extend(&call.args),
            _ if matches!(expr, Expr::Literal(LiteralValue::Double(_))) || as_path(expr).is_some() => return true,
            _ => {}
        }
    }
    false
}

/// CEL does not mix integers and doubles in arithmetic. So the `2` in `json.a * 2` becomes `2.0`.
fn widen_integers(call: &mut CallExpr) {
    if ARITHMETIC.contains(&&*call.func_name) && call.args.iter().any(may_be_double) {
        for IdedExpr { expr, .. } in &mut call.args {
            if let Expr::Literal(LiteralValue::Int(whole)) = expr {
                *expr = Expr::Literal(LiteralValue::Double((*whole.inner() as f64).into()));
            }
        }
    }
}

/// Checks an expression, and replaces its paths by variables.
fn bind(expr: &mut Expr, usage: Usage, depth: u16, has_items: bool, inputs: &mut Vec<Input>) -> Result<(), String> {
    if depth > DEPTH_MAX {
        return Err(format!("it is nested more than {DEPTH_MAX} levels deep"));
    }
    if let Some((root, path)) = as_path(expr).filter(|(name, _)| !TYPES.contains(name)) {
        let name = path.iter().fold(root.to_owned(), |name, step| name + "." + step);
        let field = field(root, path, has_items).ok_or_else(|| format!("{name} is unknown: there are {NAMES}"))?;
        let usage = if matches!(expr, Expr::Select(select) if select.test) { Usage::Presence } else { usage };
        let variable = format!("input{}", inputs.len());
        *expr = Expr::Ident(variable.clone());
        inputs.push(Input { name, variable, field, usage });
        return Ok(());
    }
    let (usage, parts): (_, Vec<&mut IdedExpr>) = match expr {
        Expr::Literal(_) | Expr::Ident(_) => return Ok(()),
        Expr::Call(call) => {
            widen_integers(call);
            (usage_in(call)?, call.target.as_deref_mut().into_iter().chain(&mut call.args).collect())
        }
        Expr::List(list) => (Usage::Any, list.elements.iter_mut().collect()),
        // `json.probe-1.celsius` would be a subtraction, and never true.
        Expr::Select(select) if matches!(select.operand.expr, Expr::Literal(_)) => {
            return Err(r#"write a key with a hyphen in brackets, as in json["probe-1"].celsius"#.to_owned());
        }
        Expr::Select(select) => (Usage::Any, vec![&mut select.operand]),
        Expr::Comprehension(_) => return Err("it cannot have loops: use `each` to test each element".to_owned()),
        Expr::Map(_) | Expr::Struct(_) | Expr::Unspecified => return Err("it cannot build objects".to_owned()),
    };
    parts.into_iter().try_for_each(|part| bind(&mut part.expr, usage, depth + 1, has_items, inputs))
}

/// As CEL prescribes for JSON, numbers are doubles. So `21` and `21.0` behave alike.
fn scalar(json: &str) -> Value {
    match (json.parse::<i64>(), json.parse::<u64>(), json.parse()) {
        (Ok(whole), ..) if whole.unsigned_abs() > EXACT_DOUBLE_MAX => Value::Int(whole),
        (_, Ok(whole), _) if whole > EXACT_DOUBLE_MAX => Value::UInt(whole),
        (.., Ok(number)) => Value::Float(number),
        _ => json.parse().map_or(Value::Null, Value::Bool),
    }
}

fn convert(record: &Record<'_>, json: Json<'_>, depth: u16) -> Result<Value, String> {
    let inner = |member| convert(record, member, depth + 1);
    Ok(if depth > DEPTH_MAX {
        return record.message.exceed(Limit::Nesting, format!("it is nested more than {DEPTH_MAX} levels deep"));
    } else if json.is_array() {
        json.members().map(inner).collect::<Result<Vec<_>, _>>()?.into()
    } else if json.is_object() {
        json.members().map(|it| Ok((it.key(), inner(it)?))).collect::<Result<HashMap<_, _>, String>>()?.into()
    } else {
        json.string()?.map_or_else(|| scalar(json.raw()), |text| text.into_owned().into())
    })
}

fn spend(record: &Record<'_>, budget: &mut usize, bytes: usize) -> Result<(), String> {
    *budget = budget.saturating_sub(bytes);
    if *budget == 0 {
        record
            .message
            .exceed(Limit::ConditionBytes, format!("a condition may read {} MiB for one message", READ_BYTES_MAX >> 20))
    } else {
        Ok(())
    }
}

impl Input {
    /// `None` if the message has no such value.
    fn read(&self, record: &Record<'_>, budget: &mut usize) -> Result<Option<Value>, String> {
        match self.field.json(record)? {
            Some(_) if self.usage == Usage::Presence => return Ok(Some(true.into())),
            Some(json) if json.is_array() || json.is_object() => {
                return spend(record, budget, json.raw().len()).and_then(|()| convert(record, json, 1)).map(Some);
            }
            _ => {}
        }
        let plain = self.field.value(record)?;
        if self.usage == Usage::Presence {
            return Ok(Some(plain.is_some().into()));
        }
        let Some(plain) = plain else { return Ok(None) };
        spend(record, budget, plain.as_bytes().len())?;
        let text = str::from_utf8(plain.as_bytes()).map_err(|_| "it is not UTF-8")?;
        Ok(match plain {
            Plain::Null => (self.usage == Usage::Any).then_some(Value::Null),
            Plain::Json(_) if text.starts_with('"') => Some(convert(record, record.message.json()?, 1)?),
            Plain::Json(_) => Some(scalar(text)),
            _ if self.usage == Usage::Number => Some(as_number(text).map_or_else(|| text.into(), |it| scalar(&it))),
            _ => Some(text.into()),
        })
    }

    fn quote(&self, record: &Record<'_>) -> Option<String> {
        let value = self.field.value(record).ok()??;
        let text = String::from_iter(value.as_text().ok()?.chars().take(QUOTED_CHARACTERS_MAX));
        Some(format!("{} is `{}`", self.name, if value == Plain::Null { "null" } else { &text }))
    }
}

impl Condition {
    pub(super) fn parse(source: &str, has_items: bool) -> Result<Self, String> {
        let parsed = PrattParser::new().max_recursion_depth(DEPTH_MAX).parse(source);
        let mut expression = parsed.map_err(|all| match all.errors.first() {
            Some(error) => format!("at column {}: {}", error.pos.1, error.msg),
            None => all.to_string(),
        })?;
        let mut inputs = Vec::new();
        bind(&mut expression.expr, Usage::Any, 1, has_items, &mut inputs)?;
        Ok(Self { expression, inputs, source_bytes: source.len() })
    }

    /// The condition is false if its result depends on a missing value. It fails if that value is unclear instead.
    pub(super) fn test(&self, record: &Record<'_>, budget: &mut usize) -> Result<bool, String> {
        spend(record, budget, self.source_bytes).map_err(|problem| format!("when: {problem}"))?;
        let (mut context, mut unclear) = (Context::with_env(ENV.clone()), None);
        for input in &self.inputs {
            match input.read(record, budget) {
                Ok(Some(value)) => context.add_variable_from_value(&input.variable, value),
                Ok(None) => {}
                Err(problem) => _ = unclear.get_or_insert_with(|| format!("when: {}: {problem}", input.name)),
            }
        }
        let problem = match context.resolve(&self.expression) {
            Ok(Value::Bool(holds)) => return Ok(holds),
            Err(ExecutionError::UndeclaredReference(name)) if self.inputs.iter().any(|it| it.variable == *name) => {
                return unclear.map_or(Ok(false), Err);
            }
            Ok(_) => "the result is neither true nor false".to_owned(),
            Err(error) => error.to_string(),
        };
        let values = Vec::from_iter(self.inputs.iter().filter_map(|input| input.quote(record)));
        Err(format!("when: {}: {problem}", values.join(", ")))
    }
}
