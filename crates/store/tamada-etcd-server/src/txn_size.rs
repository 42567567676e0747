//! Applies the store's limit on the operations of a transaction before it is decoded.
//!
//! An operation of two bytes takes hundreds once decoded. No other request has a list of messages.

use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use tamada_raft::keyspace::OPS_IN_ALL_MAX;
use tonic::Status;

use crate::errors::TOO_MANY_OPS;
use crate::grpc::PREFIX_BYTES;

/// The fields of `TxnRequest`.
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
/// The field of `RequestOp` with a nested transaction.
const NESTED: u32 = 4;

#[derive(Clone, Copy)]
enum Message {
    Txn,
    Op,
}

/// Checks each complete message in a gRPC body, because tonic also decodes those after the first.
pub fn check(mut body: &[u8]) -> Result<(), Status> {
    while let Some((&[_flag, length @ ..], rest)) = body.split_first_chunk::<PREFIX_BYTES>()
        && let Some((txn, rest)) = rest.split_at_checked(u32::from_be_bytes(length) as usize)
    {
        check_txn(txn)?;
        body = rest;
    }
    Ok(())
}

fn check_txn(txn: &[u8]) -> Result<(), Status> {
    let (mut open, mut ops) = (vec![(Message::Txn, txn)], 0);
    while let Some((message, rest)) = open.last_mut() {
        if rest.is_empty() {
            open.pop();
            continue;
        }
        // This error is not left to the decoder, which reads a field before it finds that it overruns its message.
        let (tag, content) = next_field(rest).ok_or_else(|| Status::internal("failed to decode Protobuf message"))?;
        match (*message, tag) {
            (Message::Txn, COMPARE) => ops += 1,
            (Message::Txn, SUCCESS | FAILURE) => {
                ops += 1;
                open.push((Message::Op, content));
            }
            (Message::Op, NESTED) => open.push((Message::Txn, content)),
            (Message::Txn | Message::Op, _) => {}
        }
        if ops > OPS_IN_ALL_MAX {
            return Err(TOO_MANY_OPS.into());
        }
    }
    Ok(())
}

/// The field's number, and its content if that can be a message.
fn next_field<'b>(bytes: &mut &'b [u8]) -> Option<(u32, &'b [u8])> {
    let (tag, wire_type) = decode_key(bytes).ok()?;
    if wire_type != WireType::LengthDelimited {
        skip_field(wire_type, tag, bytes, DecodeContext::default()).ok()?;
        return Some((tag, &[]));
    }
    let length = prost::decode_length_delimiter(&mut *bytes).ok()?;
    Some((tag, bytes.split_off(..length)?))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use tamada_etcd_proto::{Compare, Operation, RequestOp, TxnRequest};

    use super::*;

    #[test]
    fn all_lists_of_all_levels_count() {
        for (ops, fits) in [(OPS_IN_ALL_MAX, true), (OPS_IN_ALL_MAX + 1, false)] {
            let inner = TxnRequest { success: vec![RequestOp::default(); ops - 2], ..TxnRequest::default() };
            let failure = vec![RequestOp { request: Some(Operation::Txn(inner)) }];
            let outer = TxnRequest { compare: vec![Compare::default()], success: Vec::new(), failure };
            assert_eq!(check_txn(&outer.encode_to_vec()).is_ok(), fits, "{ops}");
        }
    }

    #[test]
    fn a_field_must_end_within_its_message() {
        assert!(check_txn(&[0x12, 4, 0x22, 2, 0x12, 0]).is_ok());
        assert!(check_txn(&[0x12, 2, 0x22, 2, 0x12, 0]).is_err());
    }
}
