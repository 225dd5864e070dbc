//! The condition under which a step of a batch runs.

use serde::Deserialize;

use crate::limits::CONDITION_DEPTH;
use crate::refusal::Refusal;

#[derive(Deserialize)]
#[serde(try_from = "Fields")]
pub enum Condition {
    Succeeded(usize),
    Failed(usize),
    Not(Box<Self>),
    All(Vec<Self>),
    Any(Vec<Self>),
    IsAutocommit,
}

#[derive(Deserialize)]
#[serde(expecting = "a condition with a `type`")]
struct Fields {
    r#type: String,
    step: Option<usize>,
    cond: Option<Box<Condition>>,
    conds: Option<Vec<Condition>>,
}

impl TryFrom<Fields> for Condition {
    type Error = &'static str;

    fn try_from(fields: Fields) -> Result<Self, Self::Error> {
        let step = fields.step.ok_or("missing field `step`");
        let parts = fields.conds.ok_or("missing field `conds`");
        Ok(match fields.r#type.as_str() {
            "ok" => Self::Succeeded(step?),
            "error" => Self::Failed(step?),
            "not" => Self::Not(fields.cond.ok_or("missing field `cond`")?),
            "and" => Self::All(parts?),
            "or" => Self::Any(parts?),
            "is_autocommit" => Self::IsAutocommit,
            _ => return Err("unknown type of condition"),
        })
    }
}

impl Condition {
    pub(crate) fn check(&self, own_step: usize, depth: usize) -> Result<(), Refusal> {
        match self {
            _ if depth > CONDITION_DEPTH => Err(Self::too_deep()),
            Self::Succeeded(step) | Self::Failed(step) if *step >= own_step => Err(Refusal::Malformed(format!(
                "the condition of step {own_step} refers to step {step}, which does not precede it"
            ))),
            Self::Not(inner) => inner.check(own_step, depth + 1),
            Self::All(parts) | Self::Any(parts) => parts.iter().try_for_each(|it| it.check(own_step, depth + 1)),
            _ => Ok(()),
        }
    }

    pub(crate) fn too_deep() -> Refusal {
        Refusal::BeyondLimit(format!("conditions that are nested more than {CONDITION_DEPTH} deep"))
    }

    /// `outcomes` has None for each skipped step.
    pub fn holds<E>(&self, outcomes: &[Option<Result<(), E>>], is_autocommit: bool) -> bool {
        let holds = |inner: &Self| inner.holds(outcomes, is_autocommit);
        match self {
            Self::Succeeded(step) => matches!(outcomes.get(*step), Some(Some(Ok(())))),
            Self::Failed(step) => matches!(outcomes.get(*step), Some(Some(Err(_)))),
            Self::Not(inner) => !holds(inner),
            Self::All(parts) => parts.iter().all(holds),
            Self::Any(parts) => parts.iter().any(holds),
            Self::IsAutocommit => is_autocommit,
        }
    }
}
