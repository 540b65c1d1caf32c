//! A minimal saga. Steps run in order, and after a failure, the steps that may have had an effect are undone in
//! reverse order. This version has no log, so a crash leaves the saga half done.
//!
//! Run it with `cargo run -p saga --example textbook_saga`.
#![expect(clippy::print_stdout, reason = "an example")]

#[derive(Clone, Copy, Debug)]
pub(crate) enum Failure {
    /// The service said no, so the step had no effect.
    Refused,
    /// The call timed out, so the step may have had an effect.
    Unknown,
}

pub(crate) struct Step<T> {
    pub(crate) action: fn(&mut T) -> Result<(), Failure>,
    pub(crate) undo: fn(&mut T),
}

pub(crate) fn run<T>(steps: &[Step<T>], value: &mut T) -> Result<(), Failure> {
    for (index, step) in steps.iter().enumerate() {
        let Err(failure) = (step.action)(value) else {
            continue;
        };

        let to_undo = match failure {
            Failure::Refused => &steps[..index],
            Failure::Unknown => &steps[..=index],
        };
        for step in to_undo.iter().rev() {
            (step.undo)(value);
        }
        return Err(failure);
    }

    Ok(())
}

const RESERVE_SEAT: Step<Vec<&str>> = Step {
    action: |history| {
        history.push("reserve a seat");
        Ok(())
    },
    undo: |history| history.push("release the seat"),
};

const DECLINED_PAYMENT: Step<Vec<&str>> = Step {
    action: |history| {
        history.push("charge the card: declined");
        Err(Failure::Refused)
    },
    undo: refund,
};

const TIMED_OUT_PAYMENT: Step<Vec<&str>> = Step {
    action: |history| {
        history.push("charge the card: no answer");
        Err(Failure::Unknown)
    },
    undo: refund,
};

fn refund(history: &mut Vec<&str>) {
    history.push("refund the payment, if there was one");
}

fn main() {
    // Both bookings release the seat. Only the second needs a refund, because the card may have been charged.
    for payment in [DECLINED_PAYMENT, TIMED_OUT_PAYMENT] {
        let mut history = Vec::new();
        let result = run(&[RESERVE_SEAT, payment], &mut history);
        println!("{result:?} after {history:#?}");
    }
}
