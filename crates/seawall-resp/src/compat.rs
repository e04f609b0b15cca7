//! Deprecated methods of released types.

use crate::command::Spec;
use crate::decoder::{Decoded, Decoder, ProtocolError};
use crate::encoder::Reply;
use crate::parser::Replies;

#[doc(hidden)]
impl Spec {
    #[deprecated = "use `accepts_arity`"]
    pub fn takes(&self, arg_count: usize) -> bool {
        self.accepts_arity(arg_count)
    }
}

#[doc(hidden)]
impl ProtocolError {
    #[deprecated = "use `write_message`"]
    pub fn words(self, out: &mut Vec<u8>) {
        self.write_message(out)
    }
}

#[doc(hidden)]
impl Decoder {
    #[deprecated = "use `set_unauthenticated`"]
    pub fn set_stranger(&mut self, is_unauthenticated: bool) {
        self.set_unauthenticated(is_unauthenticated)
    }

    #[deprecated = "use `heap_size`"]
    pub fn held(&self) -> usize {
        self.heap_size()
    }

    #[deprecated = "use `decode`"]
    pub fn take<'d>(&'d mut self, unread: &'d [u8]) -> Result<Decoded<'d>, ProtocolError> {
        self.decode(unread)
    }
}

#[doc(hidden)]
impl<'o> Reply<'o> {
    #[deprecated = "use `truncate`"]
    pub fn cut_back(&mut self, len: usize) {
        self.truncate(len)
    }
}

#[doc(hidden)]
impl<'a> Replies<'a> {
    #[deprecated = "use `skip_value`"]
    pub fn pass(&mut self) {
        self.skip_value()
    }
}
