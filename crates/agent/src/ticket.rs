//! Signs and checks tickets, with which a service connects to an endpoint on another machine.

use ironpage_agent_wire::EndpointId;
use ironpage_agent_wire::machines::{Assignment, MachineId, Ticket};
use ring::hmac;

pub fn sign(id: &EndpointId, assignment: &Assignment, holder: MachineId) -> Ticket {
    let signature = hmac::sign(&key(assignment), &holder.0.to_le_bytes()).as_ref().to_vec();
    Ticket { id: id.clone(), serial: assignment.serial, holder, signature, is_use: true }
}

/// Each assignment has a key of its own, so the signature need not cover the endpoint.
pub fn fits(ticket: &Ticket, assignment: &Assignment) -> bool {
    hmac::verify(&key(assignment), &ticket.holder.0.to_le_bytes(), &ticket.signature).is_ok()
}

fn key(assignment: &Assignment) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, assignment.key.0.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_agent_wire::machines::Secret;

    #[test]
    fn a_ticket_fits_only_its_assignment_and_its_holder() {
        let assignment = |key: &str| Assignment { machine: MachineId(1), serial: 1, key: Secret(key.into()) };
        let ticket = sign(&"ep-a".parse().unwrap(), &assignment("a"), MachineId(2));
        assert!(fits(&ticket, &assignment("a")) && !fits(&ticket, &assignment("b")));
        assert!(!fits(&Ticket { holder: MachineId::HOST, ..ticket }, &assignment("a")));
    }
}
