//! Offers the reads that are not cached to the cluster, where they count towards their query's admission.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_origin::QueryKey;

use super::lookup::PAUSE_AFTER_FAILURE;
use crate::Shared;
use crate::cluster::{Answer, COMMAND, OFFER_TIMEOUT, Urgency};
use crate::texts::{Text, Variant};

/// The longest wait for a query's admission, and the interval of its offers, while the cluster
/// learns at first sight.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);
const ADMISSION_INTERVAL: Duration = Duration::from_millis(2);

impl Shared {
    /// Offers a read without delaying it. While too many offers wait, it is not counted.
    pub(super) fn offer_later(self: &Arc<Self>, text: &Arc<Text>, variant: &Arc<Variant>, key: QueryKey) {
        let Ok(permit) = Arc::clone(&self.cluster.offers).try_acquire_owned() else { return };
        let (shared, text, variant) = (Arc::clone(self), Arc::clone(text), Arc::clone(variant));
        tokio::spawn(async move {
            shared.offer(&text, &variant, &key).await;
            drop(permit);
        });
    }

    pub(super) async fn await_admission(&self, text: &Text, variant: &Variant, key: &[u8]) {
        let began = Instant::now();
        while !variant.is_cached.load(Relaxed) && !variant.pause.is_on() {
            self.offer(text, variant, key).await;
            if began.elapsed() > ADMISSION_TIMEOUT {
                variant.pause.begin(ADMISSION_TIMEOUT);
            }
            tokio::time::sleep(ADMISSION_INTERVAL).await;
        }
    }

    async fn offer(&self, text: &Text, variant: &Variant, key: &[u8]) {
        let times = variant.cost.micros().zip(self.round_trip.micros());
        let cost = times.map(|(run, round_trip)| run.saturating_sub(round_trip).to_string()).unwrap_or_default();
        let request =
            [COMMAND, b"OFFER", key, variant.definition.as_bytes(), variant.refusal.as_bytes(), cost.as_bytes()];
        let pause = match self.cluster.call(&request, Urgency::Optional, OFFER_TIMEOUT, &mut Vec::new()).await {
            Ok(Answer::Ok) => {
                text.was_cached.store(true, Relaxed);
                return variant.is_cached.store(true, Relaxed);
            }
            Ok(Answer::Bypass(pause, Some(inputs))) if self.sessions.add_inputs(&inputs) => {
                self.texts.add_inputs(variant, &inputs);
                return variant.pause.begin(pause.max(PAUSE_AFTER_FAILURE));
            }
            Ok(Answer::Bypass(pause, _)) => pause,
            _ => PAUSE_AFTER_FAILURE,
        };
        variant.pause.begin(pause);
        text.pause.begin(pause);
    }
}
