//! Parses a query in place (RFC 1035), with EDNS (RFC 6891) and its client subnet option (RFC 7871).

use std::net::IpAddr;

pub(super) const HEADER_LEN: usize = 12;
pub(super) const NAME_LEN_MAX: usize = 255;
pub(super) const LABEL_LEN_MAX: usize = 63;
pub(super) const TYPE_OPT: u16 = 41;
pub(super) const OPTION_SUBNET: u16 = 8;
pub(super) const FLAG_RESPONSE: u16 = 0x8000;
pub(super) const OPCODE_MASK: u16 = 0x7800;
pub(super) const EDNS_DNSSEC_OK: u16 = 0x8000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rcode {
    NoError = 0,
    FormErr = 1,
    ServFail = 2,
    NxDomain = 3,
    NotImp = 4,
    Refused = 5,
    BadVers = 16,
}

/// As much of a query as could be read.
#[derive(Default)]
pub(super) struct Query<'a> {
    pub id: u16,
    pub flags: u16,
    pub question: Option<Question<'a>>,
    pub edns: Option<Edns<'a>>,
    /// Why it gets no answer, whatever it asks.
    pub error: Option<Rcode>,
}

#[derive(Clone, Copy)]
pub(super) struct Question<'a> {
    /// In wire format, in the case that it was sent in.
    pub name: &'a [u8],
    pub kind: u16,
    pub class: u16,
}

#[derive(Clone, Copy)]
pub(super) struct Edns<'a> {
    pub udp_size: u16,
    version: u8,
    pub flags: u16,
    pub subnet: Option<Subnet<'a>>,
}

#[derive(Clone, Copy)]
pub(super) struct Subnet<'a> {
    /// The option's value: family, source prefix length, scope prefix length and address.
    pub value: &'a [u8],
    /// `None` for a prefix of length 0, with which a client declines to be located.
    pub address: Option<IpAddr>,
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    fn u8(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn u16(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes([self.u8()?, self.u8()?]))
    }

    fn with_length(&mut self) -> Option<&'a [u8]> {
        let len = self.u16()?;
        self.bytes(len.into())
    }

    /// A compression pointer ends the name and is never followed. A question has nothing to point to.
    fn name(&mut self, may_point: bool) -> Option<&'a [u8]> {
        let mut len = 0;
        loop {
            match usize::from(*self.0.get(len)?) {
                _ if len >= NAME_LEN_MAX => return None,
                0 => return self.bytes(len + 1),
                label @ ..=LABEL_LEN_MAX => len += 1 + label,
                0xc0.. if may_point => return self.bytes(len + 2),
                _ => return None,
            }
        }
    }
}

impl<'a> Query<'a> {
    /// `None` if nothing may be sent back: there is no whole header, or the packet is a response, and two servers
    /// would answer each other for ever.
    pub(super) fn parse(packet: &'a [u8]) -> Option<Query<'a>> {
        let mut reader = Reader(packet);
        let mut query = Query { id: reader.u16()?, flags: reader.u16()?, ..Query::default() };
        let counts = [reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?];
        if query.flags & FLAG_RESPONSE != 0 {
            return None;
        }
        let is_well_formed = query.read_sections(&mut reader, counts).is_some() && reader.0.is_empty();
        query.error = match () {
            () if query.edns.is_some_and(|edns| edns.version > 0) => Some(Rcode::BadVers),
            () if query.flags & OPCODE_MASK != 0 && is_well_formed => Some(Rcode::NotImp),
            () if !is_well_formed || query.question.is_none() => Some(Rcode::FormErr),
            () => None,
        };
        Some(query)
    }

    fn read_sections(&mut self, reader: &mut Reader<'a>, counts: [u16; 4]) -> Option<()> {
        let [questions, answers, authorities, additionals] = counts.map(usize::from);
        for _ in 0..questions {
            let question = Question { name: reader.name(false)?, kind: reader.u16()?, class: reader.u16()? };
            self.question = (questions == 1).then_some(question);
        }
        for index in 0..answers + authorities + additionals {
            let (owner, kind, class) = (reader.name(true)?, reader.u16()?, reader.u16()?);
            let (_extended_rcode, version, flags) = (reader.u8()?, reader.u8()?, reader.u16()?);
            let mut options = Reader(reader.with_length()?);
            if kind != TYPE_OPT {
                continue;
            }
            if self.edns.is_some() || owner != [0] || index < answers + authorities {
                return None;
            }
            let edns = self.edns.insert(Edns { udp_size: class, version, flags, subnet: None });
            while version == 0 && !options.0.is_empty() {
                let (code, value) = (options.u16()?, options.with_length()?);
                if code == OPTION_SUBNET && edns.subnet.replace(Subnet::parse(value)?).is_some() {
                    return None;
                }
            }
        }
        Some(())
    }
}

impl<'a> Subnet<'a> {
    /// Rejects what RFC 7871 §6 rules out: a scope in a query, and an address with more or fewer bits than its prefix.
    fn parse(value: &'a [u8]) -> Option<Subnet<'a>> {
        let mut reader = Reader(value);
        let (family, source, scope) = (reader.u16()?, usize::from(reader.u8()?), reader.u8()?);
        if scope != 0 || reader.0.len() != source.div_ceil(8) {
            return None;
        }
        let mut octets = [0; 16];
        octets.get_mut(..reader.0.len())?.copy_from_slice(reader.0);
        if source < 128 && u128::from_be_bytes(octets) << source != 0 {
            return None;
        }
        let address = match (family, source) {
            (0..=2, 0) => None,
            (1, ..=32) => Some(IpAddr::from(*octets.first_chunk::<4>()?)),
            (2, _) => Some(IpAddr::from(octets)),
            _ => return None,
        };
        Some(Subnet { value, address })
    }
}
