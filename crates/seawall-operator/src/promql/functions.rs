//! The supported functions. Those of a range are computed in `range`.

use super::ast::Type::{Range, Scalar, Text, Vector};
use super::ast::{Node, Selector, Type};
use super::eval::{Evaluated, Evaluator, unlabelled};
use super::range::Window;
use super::{aggregate, subquery};
use crate::tsdb::{Labels, NAME, Sample};

pub(super) struct Function {
    pub name: &'static str,
    pub types: &'static [Type],
}

const fn function(name: &'static str, types: &'static [Type]) -> Function {
    Function { name, types }
}

pub(super) const FUNCTIONS: &[Function] = &[
    function("rate", &[Range]),
    function("irate", &[Range]),
    function("increase", &[Range]),
    function("delta", &[Range]),
    function("idelta", &[Range]),
    function("deriv", &[Range]),
    function("predict_linear", &[Range, Scalar]),
    function("resets", &[Range]),
    function("changes", &[Range]),
    function("avg_over_time", &[Range]),
    function("min_over_time", &[Range]),
    function("max_over_time", &[Range]),
    function("sum_over_time", &[Range]),
    function("count_over_time", &[Range]),
    function("last_over_time", &[Range]),
    function("present_over_time", &[Range]),
    function("stddev_over_time", &[Range]),
    function("quantile_over_time", &[Scalar, Range]),
    function("absent_over_time", &[Range]),
    function("absent", &[Vector]),
    function("histogram_quantile", &[Scalar, Vector]),
    function("abs", &[Vector]),
    function("ceil", &[Vector]),
    function("floor", &[Vector]),
    function("round", &[Vector, Scalar]),
    function("sqrt", &[Vector]),
    function("exp", &[Vector]),
    function("ln", &[Vector]),
    function("log2", &[Vector]),
    function("log10", &[Vector]),
    function("clamp", &[Vector, Scalar, Scalar]),
    function("clamp_min", &[Vector, Scalar]),
    function("clamp_max", &[Vector, Scalar]),
    function("label_replace", &[Vector, Text, Text, Text, Text]),
    function("sort", &[Vector]),
    function("sort_desc", &[Vector]),
    function("scalar", &[Vector]),
    function("vector", &[Scalar]),
    function("time", &[]),
];

impl Function {
    pub(super) fn required(&self) -> usize {
        self.types.len() - usize::from(self.name == "round")
    }

    pub(super) fn returns(&self) -> Type {
        if let "scalar" | "time" = self.name { Scalar } else { Vector }
    }
}

pub(super) fn call(evaluator: &Evaluator, function: &Function, args: &[Node]) -> Evaluated {
    let name = function.name;
    let scalars = args.iter().filter(|arg| arg.kind() == Scalar).map(|arg| evaluator.scalar(arg));
    let scalars = scalars.collect::<Evaluated<Vec<f64>>>()?;
    let parameter = scalars.first().copied().unwrap_or(1.0);
    let operand = args.iter().find(|arg| matches!(arg.kind(), Vector | Range));
    let mut samples = match operand {
        Some(Node::Select(selector)) if selector.range.is_some() => {
            over_range(evaluator, name, selector, parameter)?
        }
        Some(Node::Subquery(node)) => subquery::apply(evaluator, name, node, parameter)?,
        Some(operand) => evaluator.vector(operand)?,
        None => Vec::new(),
    };
    match name {
        "time" => return Ok(unlabelled(evaluator.at.get() as f64 / 1000.0)),
        "vector" => return Ok(unlabelled(parameter)),
        "scalar" => return Ok(unlabelled(if samples.len() == 1 { samples[0].value } else { f64::NAN })),
        "histogram_quantile" => return Ok(aggregate::histogram_quantile(parameter, samples)),
        "absent" | "absent_over_time" if samples.is_empty() => samples.push(absent(operand)),
        "absent" | "absent_over_time" => samples.clear(),
        "clamp" if scalars[0] > scalars[1] => samples.clear(),
        "sort" | "sort_desc" => aggregate::sort(&mut samples, name == "sort_desc"),
        "label_replace" => samples.iter_mut().for_each(|sample| replace_label(&mut sample.labels, args)),
        "last_over_time" => {}
        _ => {
            for sample in &mut samples {
                let value = arithmetic(name, sample.value, parameter, scalars.last().copied().unwrap_or(1.0));
                *sample = Sample { labels: sample.labels.without_name(), value };
            }
        }
    }
    Ok(samples)
}

fn arithmetic(function: &str, value: f64, first: f64, last: f64) -> f64 {
    match function {
        _ if value.is_nan() => value,
        "abs" => value.abs(),
        "ceil" => value.ceil(),
        "floor" => value.floor(),
        // Dividing by the inverse gives 0.3 where multiplying by 0.1 gives 0.30000000000000004.
        "round" => (value * first.recip() + 0.5).floor() / first.recip(),
        "sqrt" => value.sqrt(),
        "exp" => value.exp(),
        "ln" => value.ln(),
        "log2" => value.log2(),
        "log10" => value.log10(),
        "clamp" | "clamp_min" | "clamp_max" if first.is_nan() || last.is_nan() => f64::NAN,
        "clamp" => value.min(last).max(first),
        "clamp_min" => value.max(first),
        "clamp_max" => value.min(first),
        // A function of a range, whose value is final.
        _ => value,
    }
}

fn over_range(evaluator: &Evaluator, function: &str, selector: &Selector, parameter: f64) -> Evaluated {
    let now = evaluator.at.get();
    let end = now - selector.offset;
    let start = end - selector.range.unwrap_or(0);
    let (mut samples, mut points) = (Vec::new(), Vec::new());
    for &series in evaluator.series(selector) {
        let is_widened = series.points(start, end, &mut points);
        evaluator.spend(points.len() + 1)?;
        let window = Window { series: Some(series), points: &points, start, end, is_widened, now, parameter };
        if let Some(value) = (!points.is_empty()).then(|| window.apply(function)).flatten() {
            samples.push(Sample { labels: series.labels().clone(), value });
        }
    }
    Ok(samples)
}

/// Has the labels that the selector requires by a single `=`.
fn absent(operand: Option<&Node>) -> Sample {
    let matchers = if let Some(Node::Select(selector)) = operand { &selector.matchers[..] } else { &[] };
    let is_alone = |key: &str| matchers.iter().filter(|matcher| matcher.key == key).count() == 1;
    let known = matchers
        .iter()
        .filter(|matcher| matcher.is_equality() && matcher.key != NAME && is_alone(&matcher.key));
    Sample {
        labels: Labels::new(known.map(|matcher| (matcher.key.as_str(), matcher.value.as_str()))),
        value: 1.0,
    }
}

fn replace_label(labels: &mut Labels, args: &[Node]) {
    /// Nested calls could otherwise multiply a value's length at each level.
    const VALUE_CHARS_MAX: usize = 1024;
    let [_, Node::Text(target), Node::Text(replacement), Node::Text(source), Node::Pattern(regex)] = args
    else {
        return;
    };
    let Some(captures) = regex.captures(labels.get(source).unwrap_or_default()) else { return };
    let mut value = String::new();
    captures.expand(replacement, &mut value);
    *labels = labels.with(target, &value.chars().take(VALUE_CHARS_MAX).collect::<String>());
}
