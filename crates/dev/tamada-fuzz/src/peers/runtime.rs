//! Runs asynchronous readers on the caller's thread, where their memory is counted.

use std::cell::Cell;
use std::panic;
use std::sync::Once;

use tamada_net::Stream;
use tokio::io::{self, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;

use crate::{KIB, MAX_INPUT};

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Fails also if a task has panicked, which tokio would hide.
pub fn block_on<T>(runtime: &Runtime, work: impl Future<Output = T>) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            report(panic);
        }));
    });
    HAS_PANICKED.set(false);
    let result = runtime.block_on(work);
    assert!(!HAS_PANICKED.get(), "a task has panicked");
    result
}

/// Gives `reader` a stream in memory, which delivers the pieces one by one and then ends. Returns the reader's result,
/// and the start of what it has written.
pub fn converse<T>(
    pieces: impl IntoIterator<Item = impl AsRef<[u8]>>,
    reader: impl AsyncFnOnce(Box<dyn Stream>) -> T,
) -> (T, Vec<u8>) {
    let (near, far) = io::duplex(MAX_INPUT);
    let (mut source, mut sink) = io::split(far);
    let send = async {
        for piece in pieces {
            let_others_run().await;
            if sink.write_all(piece.as_ref()).await.is_err() {
                return;
            }
        }
        let_others_run().await;
        sink.shutdown().await.unwrap();
    };
    let receive = async {
        let mut start = Vec::new();
        (&mut source).take(KIB as u64).read_to_end(&mut start).await.unwrap();
        io::copy(&mut source, &mut io::sink()).await.unwrap();
        start
    };
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    let (result, (), written) =
        block_on(&runtime, async { tokio::join!(biased; reader(Box::new(near)), send, receive) });
    (result, written)
}

/// Enough turns for a reader and its tasks to handle one piece and to send their next request.
async fn let_others_run() {
    for _ in 0..3 {
        yield_now().await;
    }
}
