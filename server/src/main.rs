//! The program `forebay`, with the allocator that counts memory for `maxmemory`.

use std::process::ExitCode;

use forebay::node::memory::CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() -> ExitCode {
    forebay::node::memory::begin_with_small_pages();
    forebay::start::program::main()
}
