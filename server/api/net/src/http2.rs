//! The HTTP/2 framing that is needed to inspect a connection's bytes before the library reads them.

/// What a client sends before its first frame (RFC 9113, 3.4).
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Length of the header of a frame (RFC 9113, 4.1).
pub const FRAME_HEADER: usize = 9;
/// The type of the frame that begins a request (RFC 9113, 6.2).
pub const HEADERS: u8 = 1;
/// The type of the frame that sends or acknowledges settings (RFC 9113, 6.5).
pub const SETTINGS: u8 = 4;
/// Flag of the frame that acknowledges settings (RFC 9113, 6.5).
pub const ACK: u8 = 1;

/// Encodes a client's HTTP/2 frame. DATA and HEADERS frames go to stream 1, and all others to stream 0.
pub fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    // DATA has the type 0, and HEADERS the type 1.
    let stream = u8::from(kind <= HEADERS);
    let length = u32::try_from(payload.len()).expect("a payload of a frame is short");
    let mut frame = length.to_be_bytes()[1..].to_vec();
    frame.extend_from_slice(&[kind, flags, 0, 0, 0, stream]);
    frame.extend_from_slice(payload);
    frame
}

#[cfg(test)]
#[test]
fn a_handshake_is_made_of_these_bytes() {
    let handshake = [PREFACE, &frame(SETTINGS, ACK, &[])].concat();
    let bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\x01\0\0\0\0";
    assert_eq!(handshake, bytes);
    assert_eq!(handshake.len(), PREFACE.len() + FRAME_HEADER);
}
