//! Tests pictures of runs: no text covers another one or is cut off, and the picture shows everything in the trace.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]

use std::collections::BTreeSet;

use quorlock_simulation::picture::render;
use quorlock_simulation::scenarios::files::pictures;
use quorlock_simulation::trace::{Item, Place, Trace};

/// The texts of adjacent lines, joined without line breaks.
fn words(svg: &str) -> String {
    let words: Vec<String> = texts(svg).into_iter().map(|text| text.words).collect();
    words.join(" ")
}

fn find(svg: &str, words: &str) -> Text {
    let mut found = texts(svg).into_iter().filter(|text| text.words == words);
    found.next().unwrap_or_else(|| panic!("no {words}"))
}

/// The colours in which areas are filled.
fn fills(svg: &str) -> Vec<&str> {
    svg.split("<rect")
        .skip(1)
        .map(|rect| attribute(rect, "fill"))
        .collect()
}

#[test]
fn a_good_run_is_drawn_and_folded() {
    let story = "Two of three nodes are enough, and this sentence says so with more words than fit into a single line of the picture.";
    let svg = render(&slow_node(), &format!("A slow node\n{story}"));
    check(&svg);
    let all = words(&svg);
    for expected in [
        "A slow node",
        story,
        "client 1",
        "node 3",
        "acquired: two of three",
        "released",
    ] {
        assert!(all.contains(expected), "{expected} is not in {all}");
    }
    // in the title, and as the label of the fault
    assert_eq!(all.matches("slow").count(), 2, "{all}");
    // nothing happens between the last grant at 80 ms and the release at 1 s
    assert!(all.contains("≈ 920 ms"), "{all}");
    let (width, _) = size(&svg);
    assert!(width <= 1_600.0, "{width} pixels are scaled down");
    // time runs downwards, and a fold is shorter than a second
    let (acquired, verified) = (find(&svg, "acquire"), find(&svg, "release"));
    let apart = verified.top - acquired.top;
    assert!((100.0..900.0).contains(&apart), "{apart} pixels");
}

#[test]
fn the_most_crowded_run_is_legible() {
    let trace = crowd();
    let svg = render(&trace, "A crowd");
    check(&svg);
    // important texts are all there, however little room there is
    let all = words(&svg);
    let count = |part: &str| all.matches(part).count();
    assert_eq!(count("wants the"), 24);
    assert_eq!(count("and says so"), 24);
    // the sixth restart of each node would have come after the violation
    assert_eq!(count("restarts from"), 25);
    assert_eq!(count("write refused, its"), 1);
    // columns count from one, clients in the code count from zero
    assert!(
        all.contains("VIOLATED: I1: client 2 and client 3 both"),
        "{all}"
    );
    assert!(all.contains("to the end"), "{all}");
    // at least these labels of the many messages
    assert!(count("acquire & more") >= 12, "{}", count("acquire & more"));
    assert!(all.contains("late one"), "{all}");
}

#[test]
fn each_client_has_a_colour_of_its_own() {
    let svg = render(&crowd(), "");
    let fills: BTreeSet<&str> = fills(&svg).into_iter().collect();
    // for each client a colour for keys and a pale one for beliefs, one for faults, and the background
    assert_eq!(fills.len(), 2 * 4 + 2, "{fills:?}");
}

#[test]
fn a_violation_is_the_last_thing_that_is_drawn() {
    let mut trace = slow_node();
    trace.items.push(Item::Violation {
        at: 3 * MS,
        text: "I1".into(),
    });
    let svg = render(&trace, "");
    check(&svg);
    let all = words(&svg);
    assert!(all.contains("VIOLATED: I1"), "{all}");
    assert!(
        !all.contains("verified"),
        "later items are not drawn: {all}"
    );
}

#[test]
fn only_signs_that_are_drawn_are_explained() {
    let svg = render(&slow_node(), "");
    let all = words(&svg);
    assert!(all.contains("fault"), "{all}");
    for other in ["lost", "executed after", "violated"] {
        assert!(!all.contains(other), "{other}: {all}");
    }
    assert!(words(&render(&crowd(), "")).contains("executed after its connection"));
}

#[test]
fn an_empty_run_is_a_picture_too() {
    let svg = render(
        &Trace {
            clients: 1,
            nodes: 1,
            keys: 1,
            items: Vec::new(),
        },
        "Nothing",
    );
    assert!(svg.ends_with("</svg>\n"));
    assert!(words(&svg).contains("node 1"));
}

// --- Traces written by hand ---

const MS: u64 = 1_000_000;

fn message(from: Place, to: Place, sent: u64, arrived: u64, label: &str) -> Item {
    Item::Message {
        from,
        to,
        sent,
        arrived: Some(arrived),
        label: label.into(),
        late: false,
    }
}

fn note(place: Place, at: u64, label: &str) -> Item {
    Item::Note {
        place,
        at,
        label: label.into(),
    }
}

/// One client acquires on three nodes, works for a second and releases. The third node takes 80 ms for everything.
fn slow_node() -> Trace {
    let client = Place::Client(0);
    let mut items = Vec::new();
    let mut exchange = |at: u64, ask: &str, answer: &str, key: bool| {
        for (node, there, back) in [
            (0, MS, 2 * MS),
            (1, 1_200_000, 2_300_000),
            (2, 40 * MS, 80 * MS),
        ] {
            let place = Place::Node(node);
            items.push(message(client, place, at, at + there, ask));
            items.push(message(place, client, at + there, at + back, answer));
            if key {
                items.push(Item::Key {
                    node,
                    key: 0,
                    owner: 0,
                    from: at + there,
                    until: 1_000 * MS + there,
                });
            }
        }
    };
    exchange(0, "acquire", "granted", true);
    exchange(1_000 * MS, "release", "released", false);
    items.push(Item::Validity {
        client: 0,
        key: 0,
        from: 2_300_000,
        until: 1_000 * MS,
    });
    items.push(note(client, 2_300_000, "acquired: two of three"));
    items.push(note(client, 1_002_300_000, "verified: it is free"));
    items.push(Item::Fault {
        place: Some(Place::Node(2)),
        from: 0,
        until: 1_080 * MS,
        label: "slow".into(),
    });
    Trace {
        clients: 1,
        nodes: 3,
        keys: 1,
        items,
    }
}

/// Four clients and five nodes. So much happens at each time that texts must move.
fn crowd() -> Trace {
    let mut items = Vec::new();
    let nodes = || (0..5).map(Place::Node);
    for round in 0..6_u64 {
        for client in 0..4 {
            let (place, at) = (Place::Client(client), round * 7 * MS);
            for (late, node) in (1..).zip(nodes()) {
                let there = at + MS + late * 3_000 * client as u64;
                items.push(message(place, node, at, there, "acquire & more"));
                items.push(message(node, place, there, there + MS, "refused <held>"));
            }
            items.push(note(place, at, "wants the lock for as long as it takes"));
            items.push(note(place, at + 2 * MS, "waits until somebody has gone"));
            items.push(note(place, at + 2 * MS, "and says so a second time"));
            items.push(Item::Validity {
                client,
                key: client % 2,
                from: at + 2 * MS,
                until: at + 5 * MS,
            });
        }
        for node in 0..5 {
            items.push(Item::Fault {
                place: Some(Place::Node(node)),
                from: round * 7 * MS + 3 * MS,
                until: round * 7 * MS + 3 * MS,
                label: "restarts from an older dump of its data".into(),
            });
            items.push(Item::Key {
                node,
                key: 1,
                owner: node % 4,
                from: round * 7 * MS,
                until: round * 7 * MS + 3 * MS,
            });
        }
    }
    items.push(Item::Fault {
        place: None,
        from: 5 * MS,
        until: 6 * MS,
        label: "the network is down".into(),
    });
    items.push(note(
        Place::Resource,
        4 * MS,
        "write refused, its token is old",
    ));
    items.push(Item::Message {
        from: Place::Client(3),
        to: Place::Node(0),
        sent: 20 * MS,
        arrived: None,
        label: "lost one".into(),
        late: false,
    });
    items.push(Item::Message {
        from: Place::Client(0),
        to: Place::Node(4),
        sent: 20 * MS,
        arrived: Some(30 * MS),
        label: "late one".into(),
        late: true,
    });
    items.push(Item::Violation {
        at: 37 * MS,
        text: "I1: client 1 and client 2 both believed that they held the same key, and this text is long enough \
               that it needs several lines even in a picture with so many columns, one after the other, to the end"
            .into(),
    });
    Trace {
        clients: 4,
        nodes: 5,
        keys: 2,
        items,
    }
}

// --- The texts of an SVG file, and their areas ---

/// A text in the file.
#[derive(Clone, Debug)]
struct Text {
    words: String,
    left: f64,
    top: f64,
    right: f64,
    bottom: f64,
}

/// The value of an attribute; empty if the element does not have it.
fn attribute<'a>(element: &'a str, name: &str) -> &'a str {
    let start = format!(" {name}=\"");
    let value = element.split_once(&start).map_or("", |(_, value)| value);
    value.split('"').next().unwrap_or_default()
}

fn number(element: &str, name: &str) -> f64 {
    attribute(element, name)
        .parse()
        .unwrap_or_else(|_| panic!("{name} of {element}"))
}

/// Width and height of the picture.
fn size(svg: &str) -> (f64, f64) {
    let parts: Vec<f64> = attribute(svg, "viewBox")
        .split(' ')
        .map(|part| part.parse().expect("a number"))
        .collect();
    let [0.0, 0.0, width, height] = parts[..] else {
        panic!("{parts:?}")
    };
    (width, height)
}

/// All texts and their areas in a wide font: an average letter is 0.6 of the font size wide, a bold one is wider.
fn texts(svg: &str) -> Vec<Text> {
    let elements = svg.split("<text").skip(1);
    elements
        .map(|element| {
            let (_, words) = element.split_once('>').expect("an end of the attributes");
            let (words, _) = words.split_once("</text>").expect("an end of the text");
            let size = number(element, "font-size");
            let words = words.replace("&lt;", "<").replace("&gt;", ">");
            let words = words.replace("&amp;", "&");
            let letters: f64 = words.chars().map(letter).sum();
            let bold = attribute(element, "font-weight") == "bold";
            let width = letters * size * if bold { 1.1 } else { 1.0 };
            let x = number(element, "x");
            let left = match attribute(element, "text-anchor") {
                "start" => x,
                "middle" => x - width / 2.0,
                "end" => x - width,
                other => panic!("anchor {other}"),
            };
            let base = number(element, "y");
            Text {
                words,
                left,
                top: base - 0.76 * size,
                right: left + width,
                bottom: base + 0.24 * size,
            }
        })
        .collect()
}

/// The width of a letter as a fraction of the font size, as in `DejaVu` Sans.
fn letter(letter: char) -> f64 {
    match letter {
        'i' | 'l' | 'j' => 0.278,
        ' ' | '.' | ',' | ':' => 0.337,
        'f' | 't' | 'r' | '-' => 0.411,
        'm' => 0.974,
        'w' => 0.818,
        'A'..='Z' => 0.75,
        _ => 0.63,
    }
}

/// Panics if a text covers another one or leaves the picture.
fn check(svg: &str) {
    let (width, height) = size(svg);
    let texts = texts(svg);
    assert!(texts.len() > 5, "only {} texts", texts.len());
    for (place, text) in texts.iter().enumerate() {
        let inside =
            text.left >= 0.0 && text.right <= width && text.top >= 0.0 && text.bottom <= height;
        let words = &text.words;
        assert!(inside, "{words} leaves {width} x {height}: {text:?}");
        for other in texts.iter().take(place) {
            let apart = text.left >= other.right
                || other.left >= text.right
                || text.top >= other.bottom
                || other.top >= text.bottom;
            assert!(apart, "{words} covers {}: {text:?}, {other:?}", other.words);
        }
    }
}

#[test]
#[should_panic(expected = "covers")]
fn a_text_on_another_one_is_noticed() {
    check(&svg_of(&[20, 40, 60, 80, 100, 105]));
}

#[test]
#[should_panic(expected = "leaves")]
fn a_text_that_is_cut_off_is_noticed() {
    check(&svg_of(&[30, 50, 70, 90, 110, 199]));
}

#[test]
fn texts_below_each_other_are_fine() {
    check(&svg_of(&[30, 50, 70, 90, 110, 130]));
}

/// A picture of 200 x 200 pixels with a text at each of these heights.
fn svg_of(heights: &[u32]) -> String {
    let lines = heights.iter().map(|y| {
        format!("<text x=\"20\" y=\"{y}\" font-size=\"15\" text-anchor=\"start\">words</text>\n")
    });
    format!(
        "<svg viewBox=\"0 0 200 200\">\n{}</svg>\n",
        lines.collect::<String>()
    )
}

#[test]
fn pictures_are_legible() {
    for (name, svg) in pictures() {
        check(&svg);
        let (width, _) = size(&svg);
        assert!(width <= 1_600.0, "{name}: {width} pixels are scaled down");
    }
}
