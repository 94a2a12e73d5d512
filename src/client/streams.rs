//! The `Stream` implementations of the handles.

/// Implements `Stream` for a handle, and its blocking form, which calls `next_blocking`.
///
/// A handle must not be an `Iterator` itself: `next()` would then compile in async code, and block
/// the runtime.
///
/// The arguments are the type, its item, the method that polls for the next item, and optionally a
/// method that `into_stream` applies to the handle first.
macro_rules! impl_stream {
    ($name:ident $(<$generic:ident>)?, $item:ty, $poll:ident $(, $prepare:ident)?) => {
        impl$(<$generic>)? futures_core::Stream for $name$(<$generic>)? {
            type Item = $item;

            fn poll_next(
                self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<$item>> {
                Self::$poll(self.get_mut(), cx)
            }
        }

        impl$(<$generic>)? $name$(<$generic>)? {
            /// Converts this handle into a [`Stream`](futures_core::Stream) that keeps only what it
            /// needs to yield its items.
            pub fn into_stream(self) -> impl futures_core::Stream<Item = $item> + Send + Unpin {
                self$(.$prepare())?
            }

            /// Returns an iterator that blocks until each item, for code without an async runtime.
            ///
            /// It panics in a simulation, or on the thread that turns the host, if it would block.
            pub fn blocking(&mut self) -> impl Iterator<Item = $item> {
                std::iter::from_fn(|| self.next_blocking())
            }
        }
    };
}

pub(crate) use impl_stream;
