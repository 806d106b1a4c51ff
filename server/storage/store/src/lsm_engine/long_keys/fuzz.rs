//! Fuzzes the decoder of keys of 32 KiB or more, with intact and damaged records.

use holdfast_testing::fuzz;

use super::{tests::bucket, *};

#[test]
fn fuzz_buckets_and_records() {
    let dir = Path::new("db");
    let written = bucket([("", ""), ("suffix", "value")]).to_vec();
    fuzz::check("long-keys", [written], |bytes| {
        let bytes = Bytes::copy_from_slice(bytes);
        if let Ok(values) = decode_bucket(bytes.clone(), dir) {
            assert_eq!(decode_bucket(bucket(&values), dir).unwrap(), values);
        }
        if let Ok((key, value)) = decode(&[7; FAMILY_BYTES], bytes.clone(), dir) {
            assert_eq!([&key[HEAD_BYTES..], &value].concat(), bytes[4..]);
        }
    });
}
