//! Lists of problems.

use blixard_model::alike::{self, Alike};

use crate::v1::Problem;
use crate::v1::problem::Subject;

/// The name of the problem's node or VM. Empty for any other subject.
pub fn problem_subject(problem: &Problem) -> &str {
    match &problem.subject {
        Some(Subject::Node(name) | Subject::Vm(name)) => name,
        Some(Subject::Deployment(_)) | None => "",
    }
}

/// Groups the problems that say the same about different nodes or VMs.
pub fn group_problems(problems: Vec<Problem>, shows_all: bool) -> Vec<Alike<Problem>> {
    alike::group(problems, shows_all, |problem| {
        // A group names only nodes and VMs, so any other subject would be lost in it.
        if problem_subject(problem).is_empty() {
            return format!("{:?} {}", problem.subject, problem.summary);
        }
        let subject_kind = problem.subject.as_ref().map(std::mem::discriminant);
        let summary = alike::pattern(&problem.summary, &[problem_subject(problem)]);
        format!("{} {subject_kind:?} {summary}", problem.severity)
    })
}
