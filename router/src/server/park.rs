//! `POST /v1/park`, the operator's request to park slots. It holds requests back, and the port is
//! open to everybody, so it needs the operator's token. The router knows only a hash of that.

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::AUTHORIZATION;
use hyper::{Request, StatusCode};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use slotmesh_map::parking::Parking;
use slotmesh_map::slot::SlotSet;
use slotmesh_watch::text;
use tokio::time::Instant;

use crate::router::Router;

/// Enough for every other slot, in as many cells as a router follows.
const BODY_BYTES_MAX: usize = 512 << 10;

#[derive(Deserialize)]
struct Body {
    id: u64,
    cells: Vec<Cell>,
}

#[derive(Deserialize)]
struct Cell {
    epoch: u64,
    #[serde(with = "text")]
    slots: SlotSet,
}

pub async fn answer(router: &Router, request: Request<Incoming>) -> (StatusCode, String) {
    let Some((parked, hash)) = router
        .parked
        .as_ref()
        .zip(router.config.operator_token_sha256)
    else {
        let message = "this router parks nothing: it runs without balancing.keepSlotsInUse\n";
        return (StatusCode::NOT_FOUND, message.into());
    };
    let authorization = request.headers().get(AUTHORIZATION);
    let token = authorization.and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    if token.is_none_or(|token| *Sha256::digest(token) != hash) {
        let message = "only this cluster's operator may park slots\n";
        return (StatusCode::UNAUTHORIZED, message.into());
    }
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX)
        .collect()
        .await;
    let body = body.and_then(|body| Ok(serde_json::from_slice::<Body>(&body.to_bytes())?));
    match body {
        Ok(Body { id, cells }) => {
            let slots = cells.into_iter().map(|cell| (cell.epoch, cell.slots));
            let slots = slots.collect();
            parked.add(Parking { id, slots }, Instant::now());
            (StatusCode::OK, "ok\n".into())
        }
        Err(error) => (
            StatusCode::BAD_REQUEST,
            format!("the body is not valid: {error}\n"),
        ),
    }
}
