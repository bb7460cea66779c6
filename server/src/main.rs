//! The program `forebay`, with the allocator that counts memory for `maxmemory`.

use std::process::ExitCode;

use forebay::base::memory::CountingAllocator;

const _: () = assert!(forebay_cluster::SLOT_COUNT == 16384, "the feature `few-slots` is only for the simulator");

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() -> ExitCode {
    forebay::app::program::main()
}
