//! Gives all handlers one type before axum gets them, which makes a router much quicker to compile.
//!
//! axum wraps a handler in several generic services. For each associated type and method of each
//! service, the compiler proves again that the handler's future is `Send`. That proof visits every
//! type that [`Api`] contains, takes about 8 ms, and is not cached. With about 200 handlers, these
//! proofs would take a third of the compile time. This way the services exist only once.

use super::Api;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::MethodRouter;
use futures::future::BoxFuture;
use std::sync::Arc;

/// The future that axum makes of a handler function.
pub type HandlerFuture = BoxFuture<'static, Response>;

/// Any handler of the API or the web UI.
#[derive(Clone)]
pub(super) struct ErasedHandler(Arc<dyn Fn(Request, Arc<Api>) -> HandlerFuture + Send + Sync>);

impl ErasedHandler {
    /// Hides the type of `handler`.
    pub(super) fn new<T: 'static>(
        handler: impl Handler<T, Arc<Api>, Future = HandlerFuture>,
    ) -> Self {
        Self(Arc::new(move |request, api| handler.clone().call(request, api)))
    }
}

impl Handler<(), Arc<Api>> for ErasedHandler {
    type Future = HandlerFuture;

    fn call(self, request: Request, api: Arc<Api>) -> HandlerFuture {
        (self.0)(request, api)
    }
}

/// Routes GET and HEAD requests to `handler`. Use it in place of [`axum::routing::get`].
pub fn get<T: 'static>(
    handler: impl Handler<T, Arc<Api>, Future = HandlerFuture>,
) -> MethodRouter<Arc<Api>> {
    axum::routing::get(ErasedHandler::new(handler))
}

/// Routes POST requests to `handler`. Use it in place of [`axum::routing::post`].
pub fn post<T: 'static>(
    handler: impl Handler<T, Arc<Api>, Future = HandlerFuture>,
) -> MethodRouter<Arc<Api>> {
    axum::routing::post(ErasedHandler::new(handler))
}
