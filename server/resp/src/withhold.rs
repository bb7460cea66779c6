//! Replaces replies that must not be sent.

use bytes::Buf;

use crate::{Reply, ReplyHead};

impl Reply {
    /// Replaces each reply by this error, and returns the number of replies. Messages that answer
    /// no request ([`push`](Self::push)) stay. Call it only if no reply is partly written out.
    pub fn withhold(&mut self, error: &str) -> usize {
        let mut before = self.output.take_all();
        let mut withheld = 0;
        while before.has_remaining() {
            if before.is_at_message() {
                self.output.begin_message();
                take_value(&mut before, &mut |bytes| self.raw(bytes));
            } else {
                take_value(&mut before, &mut |_| ());
                self.error(error);
                withheld += 1;
            }
        }
        withheld
    }
}

/// Removes the first value, with all values that it contains. Passes their bytes to `taken`.
fn take_value(from: &mut impl Buf, taken: &mut dyn FnMut(&[u8])) {
    let mut values = 1;
    while values > 0 && from.has_remaining() {
        let mut line = Vec::new();
        while from.has_remaining() && !line.ends_with(b"\r\n") {
            line.push(from.get_u8());
        }
        taken(&line);
        let Some(head) = ReplyHead::of(&line) else { return };
        values = values - 1 + head.elements();
        if let Some(length) = head.string_length() {
            take_bytes(from, length + b"\r\n".len(), taken);
        }
    }
}

fn take_bytes(from: &mut impl Buf, count: usize, taken: &mut dyn FnMut(&[u8])) {
    let mut left = count;
    while left > 0 && from.has_remaining() {
        let chunk = from.chunk();
        let here = chunk.len().min(left);
        taken(&chunk[..here]);
        from.advance(here);
        left -= here;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{LINK_MIN, Protocol};

    #[test]
    fn each_reply_becomes_one_error_but_push_messages_stay() {
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let mut reply = Reply::new();
            reply.set_protocol(protocol);
            let replies: [&dyn Fn(&mut Reply); 12] = [
                &|reply| reply.ok(),
                &|reply| reply.error("ERR no"),
                &|reply| reply.integer(-1),
                &|reply| reply.bulk(b"a\r\nb"),
                &|reply| reply.bulk(b""),
                &|reply| reply.bulk_shared(Bytes::from(vec![b'*'; 3 * LINK_MIN])),
                &|reply| reply.null(),
                &|reply| reply.null_array(),
                &|reply| reply.array(0),
                &|reply| reply.double(1.5),
                &|reply| reply.verbatim("txt", b"text"),
                &|reply| {
                    reply.map(2);
                    reply.bulk(b"field");
                    reply.set(1);
                    reply.null();
                    reply.bulk(b"other");
                    reply.array(2);
                    reply.boolean(true);
                    reply.integer(7);
                },
            ];
            replies.iter().for_each(|write| write(&mut reply));
            reply.push(2);
            reply.bulk(b"invalidate");
            reply.array(1);
            reply.bulk(b"key");
            replies[3](&mut reply);
            assert_eq!(reply.withhold("UNSURE first"), 13);
            assert_eq!(reply.withhold("UNSURE why"), 13, "the message is still known as one");
            let kind = if protocol == Protocol::Resp2 { "*" } else { ">" };
            let push = format!("{kind}2\r\n$10\r\ninvalidate\r\n*1\r\n$3\r\nkey\r\n");
            let expected = [&b"-UNSURE why\r\n".repeat(12)[..], push.as_bytes(), b"-UNSURE why\r\n"].concat();
            assert_eq!(reply.copy_to_bytes(reply.remaining()), expected, "{protocol:?}");
        }
    }

    #[test]
    fn a_later_reply_can_still_be_taken_back_to_a_mark_from_before() {
        let mut reply = Reply::new();
        reply.bulk(b"a longer reply than the error that replaces it");
        let mark = reply.mark();
        reply.withhold("UNSURE why");
        reply.advance(reply.remaining());
        reply.ok();
        reply.rewind(mark);
        assert!(!reply.has_remaining(), "the client would get a reply that it has switched off");
    }
}
