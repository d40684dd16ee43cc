// conda-forge's archive of RocksDB calls an overload that the older Snappy in the crate
// librocksdb-sys lacks. Delete this file when the linker reports it as a duplicate.

#include <cstddef>

namespace snappy {

class Source;
class Sink;
struct CompressionOptions {
    int level;
};

std::size_t Compress(Source* source, Sink* sink, CompressionOptions options);

std::size_t Compress(Source* source, Sink* sink) {
    return Compress(source, sink, CompressionOptions{1});
}

}  // namespace snappy
