//! The `Stream` implementations of the handles.

/// Implements `Stream` for a type that is also a blocking `Iterator`.
///
/// The two traits share method names such as `next` and `map`, so a call would be ambiguous while
/// `StreamExt` is in scope. `into_stream` selects `Stream`, and an inherent `next` selects
/// `Iterator`.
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
            /// Returns this handle as a [`Stream`](futures_core::Stream) that is not also an
            /// [`Iterator`], so that the methods of `StreamExt` are unambiguous.
            pub fn into_stream(self) -> impl futures_core::Stream<Item = $item> + Send + Unpin {
                self$(.$prepare())?
            }

            /// Blocks until the next item, as [`Iterator::next`] does.
            ///
            /// **Do not call this in async code**, even though the compiler suggests removing the
            /// `.await` after it. Await `next_async` there, or `changed` on a followed value or
            /// a mirror, or use [`into_stream`](Self::into_stream).
            #[expect(clippy::should_implement_trait, reason = "it selects one of two traits")]
            pub fn next(&mut self) -> Option<$item> {
                Iterator::next(self)
            }
        }
    };
}

pub(crate) use impl_stream;
