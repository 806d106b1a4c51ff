//! The gRPC codec of all services: prost's codec with smaller initial buffers.
//!
//! tonic allocates a buffer for each direction of each call. Its default size is 8 KiB, but most messages have a few
//! hundred bytes. A buffer grows for a larger message.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// The initial capacity of a buffer.
const BUFFER_BYTES: usize = 1024;
/// A stream collects this many bytes before it sends them. This is tonic's default.
const STREAM_CHUNK_BYTES: usize = 32 * 1024;

/// Encodes `T` and decodes `U`.
pub struct MessageCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for MessageCodec<T, U> {
    fn default() -> Self {
        MessageCodec(PhantomData)
    }
}

fn buffers() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, STREAM_CHUNK_BYTES)
}

impl<T, U> Codec for MessageCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(buffers())
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(buffers())
    }
}
