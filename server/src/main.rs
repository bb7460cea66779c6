//! The program `forebay`, with the allocator that counts memory for `maxmemory`.

use std::process::ExitCode;

use forebay::system::memory::CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() -> ExitCode {
    forebay::system::memory::begin_with_small_pages();
    forebay::program::main()
}
