//! Channels, replies and tasks.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use super::{core_options, on_a_core};
use crate::channel::{Closed, SendError, bounded, local_reply, reply};
use crate::*;

#[test]
fn full_or_closed_channel_returns_the_message() {
    let (sender, receiver) = bounded(2);
    sender.try_send(1).unwrap();
    sender.try_send(2).unwrap();
    assert_eq!(sender.try_send(3), Err(SendError::Full(3)));
    assert_eq!(receiver.try_recv(), Ok(Some(1)));
    sender.try_send(3).unwrap();
    drop(receiver);
    assert_eq!(sender.try_send(4), Err(SendError::Closed(4)));
    let (sender, receiver) = bounded(2);
    sender.try_send(1).unwrap();
    drop(sender);
    assert_eq!(receiver.recv_blocking(), Ok(1));
    assert_eq!(receiver.recv_blocking(), Err(Closed));
}

#[test]
fn cores_wake_each_other_under_load_in_both_directions() {
    const ROUNDS: u64 = 300;
    const BURST: u64 = 300;
    let (to_second, second_inbox) = bounded::<u64>(BURST as usize);
    let (to_first, first_inbox) = bounded::<u64>(BURST as usize);
    let second = run_core(core_options(), move || async move {
        // Busy with timers as well.
        let _ticker = spawn_background(async {
            loop {
                sleep(Duration::from_micros(200)).await;
            }
        });
        let mut sum = 0;
        while let Ok(number) = second_inbox.recv().await {
            sum += number;
            to_first.send(number).await.unwrap();
        }
        sum
    })
    .unwrap();
    let first = run_core(core_options(), move || async move {
        let mut sum = 0;
        for round in 0..ROUNDS {
            for number in 0..BURST {
                to_second.send(round * BURST + number).await.unwrap();
            }
            for _ in 0..BURST {
                sum += first_inbox.recv().await.unwrap();
            }
        }
        sum
    })
    .unwrap();
    let expected = (0..ROUNDS * BURST).sum::<u64>();
    assert_eq!(first.join().unwrap(), expected);
    assert_eq!(second.join().unwrap(), expected);
}

#[test]
fn the_support_thread_and_a_core_exchange_messages_and_replies() {
    let (to_core, inbox) = bounded::<(u32, channel::Reply<u32>)>(4);
    let core = run_core(core_options(), move || async move {
        while let Ok((number, reply)) = inbox.recv().await {
            if number != 13 {
                reply.send(number * 2).unwrap();
            }
        }
    })
    .unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(async {
        for number in 10..200 {
            let (response_tx, response_rx) = reply();
            to_core.send((number, response_tx)).await.unwrap();
            let expected = if number == 13 {
                Err(Closed)
            } else {
                Ok(number * 2)
            };
            assert_eq!(response_rx.await, expected);
        }
    });
    drop(to_core);
    core.join().unwrap();
}

/// A job that blocks on a slow disk must not delay the others.
#[test]
fn blocking_jobs_run_concurrently() {
    const CALLS: usize = 8;
    let barrier = Arc::new((Mutex::new(0), Condvar::new()));
    let passed = on_a_core(move || async move {
        let calls: Vec<_> = (0..CALLS)
            .map(|_| {
                let barrier = Arc::clone(&barrier);
                spawn_local(blocking(move || {
                    let (count, changed) = &*barrier;
                    let mut arrived = count.lock().unwrap();
                    *arrived += 1;
                    changed.notify_all();
                    let timeout = Duration::from_secs(20);
                    let all = changed.wait_timeout_while(arrived, timeout, |arrived| *arrived < CALLS);
                    !all.unwrap().1.timed_out()
                }))
            })
            .collect();
        let mut passed = 0;
        for call in calls {
            passed += usize::from(call.await);
        }
        passed
    });
    assert_eq!(passed, CALLS);
}

#[test]
fn wait_for_reply_returns_none_after_the_core_exits() {
    let (sender, receiver) = reply::<()>();
    let core = run_core(core_options(), || async {}).unwrap();
    assert_eq!(core.wait_for_reply(receiver), None);
    drop(sender);
}

#[test]
fn local_reply_is_delivered_or_closed() {
    on_a_core(|| async {
        let (response_tx, response_rx) = local_reply();
        let task = spawn_local(response_rx);
        yield_now().await;
        response_tx.send(5).unwrap();
        assert_eq!(task.await, Ok(5));
        let (response_tx, response_rx) = local_reply::<u32>();
        drop(response_tx);
        assert_eq!(response_rx.await, Err(Closed));
        let (response_tx, response_rx) = local_reply::<u32>();
        drop(response_rx);
        assert!(response_tx.is_closed());
        assert_eq!(response_tx.send(6), Err(6));
    });
}

#[test]
fn busy_receiver_does_not_starve_other_tasks() {
    let stop = Arc::new(AtomicUsize::new(0));
    let seen = Arc::clone(&stop);
    on_a_core(move || async move {
        let (sender, receiver) = bounded::<()>(64);
        let flooding = Rc::new(Cell::new(true));
        let flood = {
            let sender = sender.clone();
            let flooding = Rc::clone(&flooding);
            spawn_local(async move {
                while flooding.get() {
                    sender.send(()).await.unwrap();
                }
            })
        };
        let drain = spawn_local(async move { while receiver.recv().await.is_ok() {} });
        for _ in 0..20 {
            sleep(Duration::from_micros(100)).await;
            seen.fetch_add(1, Ordering::Relaxed);
        }
        flooding.set(false);
        flood.await;
        drop(sender);
        drain.await;
    });
    assert_eq!(stop.load(Ordering::Relaxed), 20);
}

#[test]
fn dropped_tasks_are_cancelled_and_detached_ones_run() {
    on_a_core(|| async {
        let ran = Rc::new(Cell::new(0));
        let count = |ran: &Rc<Cell<u32>>| {
            let ran = Rc::clone(ran);
            async move {
                sleep(Duration::from_millis(2)).await;
                ran.set(ran.get() + 1);
            }
        };
        drop(spawn_local(count(&ran)));
        spawn_background(count(&ran)).detach();
        assert!(
            spawn_local(std::future::pending::<()>())
                .cancel()
                .await
                .is_none()
        );
        assert!(
            timeout(Duration::from_millis(1), std::future::pending::<()>())
                .await
                .is_none()
        );
        assert_eq!(timeout(Duration::from_secs(60), async { 3 }).await, Some(3));
        sleep(Duration::from_millis(20)).await;
        assert_eq!(ran.get(), 1);
    });
}

#[test]
fn ready_tasks_pass_through_each_stage_together_and_before_a_task_that_yields() {
    let order = on_a_core(|| async {
        let order = Rc::new(std::cell::RefCell::new(String::new()));
        let yielder = Rc::clone(&order);
        let mut tasks = vec![spawn_local(async move {
            yield_now().await;
            yielder.borrow_mut().push('y');
        })];
        for _ in 0..3 {
            let order = Rc::clone(&order);
            tasks.push(spawn_local(async move {
                for stage in ['1', '2'] {
                    order.borrow_mut().push(stage);
                    end_stage().await;
                }
            }));
        }
        for task in tasks {
            task.await;
        }
        order.take()
    });
    assert_eq!(order, "111222y");
}
