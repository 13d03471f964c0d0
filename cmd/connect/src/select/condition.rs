//! The key `when`: an expression in the Common Expression Language (CEL).
//!
//! Each path such as `json.air.temperature` is replaced by a variable. So only the values that the condition names are
//! converted, and an error can name them. There are no loops, so the size of these values bounds the cost.

use super::absence::{self, Relation};
use super::binding::{Binder, Input, Usage};
use super::habits;
use super::syntax::Prepared;
use crate::json::{Json, as_number};
use crate::template::{Field, Value as Plain};
use crate::{Limit, Record};
use cel::parser::PrattParser;
use cel::{Context, Env, ExecutionError, IdedExpr, Value};
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

/// Bytes that a condition may read for all records of one message. Its own text counts for each record.
pub(super) const READ_BYTES_MAX: usize = 8 << 20;

/// Levels of an expression, and of a value that it reads. Both are evaluated by recursion.
pub(super) const DEPTH_MAX: u16 = 24;

/// Larger whole numbers would lose digits as doubles.
const EXACT_DOUBLE_MAX: u64 = 1 << 53;

/// Characters of a value that an error quotes.
const QUOTED_CHARACTERS_MAX: usize = 40;

pub(super) static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));

const SYNTAX: &str =
    r#"compare with ==, join with && and ||, negate with !, and write a key with other signs as json["a:b"]"#;

pub(super) struct Condition {
    expression: IdedExpr,
    inputs: Vec<Input>,
    source_bytes: usize,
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

fn truth(text: &str) -> Option<bool> {
    match text.trim() {
        "true" | "True" | "TRUE" | "1" => Some(true),
        "false" | "False" | "FALSE" | "0" => Some(false),
        _ => None,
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
        let text = match str::from_utf8(plain.as_bytes()) {
            Err(_) if self.usage == Usage::Any => return Ok(Some(plain.as_bytes().to_vec().into())),
            text => text.map_err(|_| "it is not UTF-8")?,
        };
        let is_number = matches!(self.usage, Usage::Number | Usage::Double);
        Ok(match plain {
            Plain::Null => (!is_number).then_some(Value::Null),
            _ if self.usage == Usage::Double
                && let Some(Ok(number)) = as_number(text).map(|it| it.parse::<f64>()) =>
            {
                Some(number.into())
            }
            Plain::Json(_) if text.starts_with('"') => Some(convert(record, record.message.json()?, 1)?),
            _ if self.usage == Usage::Truth
                && let Some(truth) = truth(text) =>
            {
                Some(truth.into())
            }
            Plain::Json(_) if is_number && let Ok(truth) = text.parse::<bool>() => Some(f64::from(truth).into()),
            Plain::Json(_) if self.usage != Usage::Text => Some(scalar(text)),
            _ if is_number => Some(as_number(text).map_or_else(|| text.into(), |it| scalar(&it))),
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
        let (prepared, habit) = (&Prepared::of(source)?, habits::remedy(source));
        let remedy = habit.unwrap_or(SYNTAX);
        let parsed = PrattParser::new().max_recursion_depth(DEPTH_MAX).parse(&prepared.source);
        let parsed = parsed.map_err(|all| match all.errors.first() {
            Some(error) if error.msg.contains("invalid int") => {
                "write a u after a whole number from 2^63 on".to_owned()
            }
            Some(error) => format!("at column {}: {}; {remedy}", error.pos.1, prepared.restore(&error.msg)),
            None => all.to_string(),
        });
        let (mut expression, mut binder) = (parsed?, Binder { prepared, habit, has_items, inputs: Vec::new() });
        binder.bind(&mut expression.expr, Usage::Truth, 1)?;
        Ok(Self { expression, inputs: binder.inputs, source_bytes: source.len() })
    }

    /// The name and the field of each value that it reads.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &Field)> {
        self.inputs.iter().filter(|input| input.usage != Usage::Presence).map(|input| (&*input.name, &input.field))
    }

    /// What to write instead, if it leaves out a message without some value although it seems to let that pass.
    pub(super) fn surprise(&self, may_be_missing: impl Fn(&Field) -> bool) -> Option<String> {
        let surprises = |(_, missing): &(&str, &Field)| {
            let relation = |variable: &str| match self.inputs.iter().find(|input| input.variable == variable) {
                Some(input) if input.field == **missing && input.usage == Usage::Presence => Relation::IsPresence,
                Some(input) if input.field == **missing => Relation::IsMissing,
                _ => Relation::Unrelated,
            };
            may_be_missing(missing) && absence::surprises(&self.expression.expr, &relation)
        };
        let (name, _) = self.fields().find(surprises)?;
        Some(format!(
            "this leaves out all messages without {name}. To deliver them, write `(!has({name}) || …)` for that \
                 part. To leave them out, write `{name} != null && …`"
        ))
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
            Ok(_) => {
                "the result is neither true nor false: compare it, or ask with has(…) whether it is there".to_owned()
            }
            Err(error) => match error.to_string() {
                problem if problem.contains("'contains' applied to 'list") => {
                    r#"for an array, write "a" in json.list"#.to_owned()
                }
                problem if problem.contains("no matching overload") => {
                    "a value has the wrong type: test it first, as in type(json.a) == double && json.a > 1".to_owned()
                }
                problem => problem,
            },
        };
        let mut values = Vec::from_iter(self.inputs.iter().filter_map(|input| input.quote(record)));
        values.dedup();
        Err(format!("when: {}: {problem}", values.join(", ")))
    }
}
