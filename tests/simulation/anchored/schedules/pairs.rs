//! Every ordered pair of the events in a schedule's life, compared with the model.
//!
//! Each event begins in a minute of its own. An outage, a failure and a pause last until the second
//! event has begun, so that it meets their backlog.

use super::{model::Model, *};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Event {
    /// The process crashes, and then no instance runs the schedules.
    Outage,
    /// The jobs fail.
    Failure,
    /// An operator pauses the schedules.
    Pause,
    /// A run of the previous minute's time is requested.
    Request,
    /// The calendar changes to another second, at a moment between the old and the new due time.
    Change,
    /// The calendar changes to a later second, and back before that second has come.
    Rollback,
    /// The pod gets two further voters, which are then killed, so that it loses its quorum.
    RecoveryWithTree,
    /// The pod is killed and replaced.
    RecoveryWithoutTree,
    /// The pod stops in order, and the next one starts an empty tree after a due time.
    Recreate,
}

/// The real schedules and their models, which get the same events.
struct Play {
    scene: Scene,
    models: [Model; 2],
    /// The second of the simulation up to which both have run.
    now: u64,
    calendar: u64,
    /// Whether an `Outage` lasts.
    is_down: bool,
}

impl Play {
    /// Starts the schedules, and lets one minute pass without an event.
    fn new() -> Self {
        let models = [false, true].map(|is_at_most_once| Model::new(is_at_most_once, 30));
        // `true` gives the pod a `recover_after` of 20 s.
        let mut play =
            Self { scene: Scene::new(true), models, now: 0, calendar: 30, is_down: false };
        play.run_to(MINUTE);
        play
    }

    /// Plays the minute in which `event` begins.
    fn begin(&mut self, event: Event) {
        // The seconds below are chosen around the due time, which is 30, or 22 after a `Change`.
        self.run_to(5);
        match event {
            Event::Outage => {
                self.is_down = true;
                self.deploy(self.calendar);
                // The process is down for 30 s. It then runs no schedule until the event ends.
                self.scene.world.crash(self.scene.pod, Duration::from_secs(30));
            }
            Event::Failure => self.set_broken(true),
            Event::Pause => self.command(Command::Pause),
            Event::Request => {
                self.command(Command::Run((self.now / MINUTE - 1) * MINUTE + self.calendar));
            }
            Event::Change => {
                self.run_to(24);
                self.deploy(if self.calendar == 30 { 22 } else { 30 });
            }
            Event::Rollback => {
                let calendar = self.calendar;
                self.deploy(45);
                self.run_to(33);
                self.deploy(calendar);
            }
            Event::RecoveryWithTree => {
                let others = [(); 2].map(|()| self.scene.start_idle_pod());
                self.run_to(18);
                assert_eq!(self.scene.world.voters(PRODUCTION).len(), 3);
                for other in others {
                    self.scene.world.kill(other);
                }
                self.tell_models(Model::lose_quorum);
            }
            Event::RecoveryWithoutTree => {
                self.run_to(18);
                self.scene.replace_pod();
                self.tell_models(Model::lose_quorum);
            }
            Event::Recreate => {
                self.run_to(18);
                self.scene.stop_pod();
                self.tell_models(Model::stop_cluster);
                self.run_to(31);
                self.scene.start_pod();
            }
        }
        // A recovery takes between 20 and 30 s, and so ends between the seconds 38 and 48. Nothing
        // is due then, so the model need not know the exact time.
        self.run_to(48);
        self.tell_models(|model| model.lacks_cluster = false);
        self.run_to(MINUTE);
    }

    /// Plays the minute in which `event` ends, if it is one that lasts. Returns whether it is.
    fn end(&mut self, event: Event) -> bool {
        match event {
            Event::Outage => {
                self.is_down = false;
                self.deploy(self.calendar);
            }
            Event::Failure => self.set_broken(false),
            Event::Pause => self.command(Command::Resume),
            Event::Request
            | Event::Change
            | Event::Rollback
            | Event::RecoveryWithTree
            | Event::RecoveryWithoutTree
            | Event::Recreate => return false,
        }
        self.run_to(MINUTE);
        true
    }

    /// Sets the calendar of the application, which takes effect unless an outage lasts.
    fn deploy(&mut self, calendar: u64) {
        self.calendar = calendar;
        let deployed = if self.is_down { None } else { Some(calendar) };
        self.scene.shared.lock().calendar = deployed;
        self.tell_models(|model| model.deployed = deployed);
    }

    fn set_broken(&mut self, is_broken: bool) {
        self.scene.shared.lock().is_broken = is_broken;
        self.tell_models(|model| model.is_broken = is_broken);
    }

    fn command(&mut self, command: Command) {
        self.scene.shared.lock().commands.push(command);
        self.tell_models(|model| model.command(command));
    }

    /// Runs to this second of the current minute.
    fn run_to(&mut self, second: u64) {
        let end = self.now / MINUTE * MINUTE + second;
        for now in self.now + 1..=end {
            self.tell_models(|model| model.tick(now));
        }
        self.now = end;
        self.scene.run_to(end);
    }

    fn tell_models(&mut self, tell: impl Fn(&mut Model)) {
        for model in &mut self.models {
            tell(model);
        }
    }
}

/// Plays two events, and describes any difference from the model.
fn play(first: Event, second: Event) -> Result<(), String> {
    let mut play = Play::new();
    play.begin(first);
    // An event cannot overlap with itself.
    if first == second {
        play.end(first);
        play.begin(second);
    } else {
        play.begin(second);
        play.end(first);
    }
    if !play.end(second) {
        // One more due time passes, at the second 22 or 30.
        play.run_to(35);
    }

    let actual = play.scene.results();
    let expected = play.models.map(|model| model.results);
    if actual == expected {
        return Ok(());
    }
    Err(format!("{first:?}, {second:?}:\n  actual   {actual:?}\n  expected {expected:?}"))
}

#[test]
#[ignore = "slow"]
fn every_ordered_pair_of_events_runs_and_reports_the_times_of_the_model() {
    let mut differences = Vec::new();
    for first in EVENTS {
        for second in EVENTS {
            differences.extend(play(first, second).err());
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn a_rollback_after_a_lost_tree_runs_and_reports_the_times_of_the_model() {
    play(Event::RecoveryWithoutTree, Event::Rollback).unwrap();
}

#[test]
fn a_pause_holds_through_a_recreate() {
    play(Event::Pause, Event::Recreate).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_lost_tree_does_not_hide_the_times_since_the_schedules_stopped() {
    play(Event::Outage, Event::RecoveryWithoutTree).unwrap();
}

const EVENTS: [Event; 9] = [
    Event::Outage,
    Event::Failure,
    Event::Pause,
    Event::Request,
    Event::Change,
    Event::Rollback,
    Event::RecoveryWithTree,
    Event::RecoveryWithoutTree,
    Event::Recreate,
];
