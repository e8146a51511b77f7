//! Draws the icons of the page. The official page loads a font for them from the internet.

/// The page's class of an icon without `mdi-`, and its strokes in a square of 24 units.
const ICONS: [(&str, &str); 31] = [
    (
        "account-circle-outline",
        "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0M9 10a3 3 0 1 0 6 0a3 3 0 1 0-6 0M6 18q6-5 12 0",
    ),
    ("alert", "M12 3l10 18H2zM12 10v4M12 18v.1"),
    ("arrow-up", "M12 20V4M5 11l7-7l7 7"),
    ("calendar-text-outline", "M4 5h16v16H4zM4 9h16M8 3v2M16 3v2M8 13h8M8 17h5"),
    ("check", "M4 13l5 5L20 7"),
    ("checkbox-blank-outline", "M4 4h16v16H4z"),
    ("checkbox-marked", "M4 4h16v16H4zM8 12l3 3l5-6"),
    ("chevron-down", "M7 10l5 5l5-5"),
    ("chevron-left", "M14 7l-5 5l5 5"),
    ("chevron-right", "M10 7l5 5l-5 5"),
    ("chevron-up", "M7 14l5-5l5 5"),
    ("close", "M6 6l12 12M18 6L6 18"),
    ("close-circle", "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0M9 9l6 6M15 9l-6 6"),
    ("delete-outline", "M5 6h14M10 3h4M7 9v11h10V9"),
    ("dots-horizontal", "M5 12h1M11.5 12h1M18 12h1"),
    ("exclamation", "M12 5v10M12 19v.1"),
    ("home-outline", "M3 12l9-8l9 8M6 10v10h4v-6h4v6h4V10"),
    ("information", "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0M12 8v.1M12 12v4"),
    ("logout", "M12 4H4v16h8M10 12h11M17 8l4 4l-4 4"),
    ("menu", "M4 7h16M4 12h16M4 17h16"),
    ("menu-down", "M9 11h6l-3 3z"),
    ("minus", "M5 12h14"),
    ("page-first", "M17 7l-5 5l5 5M7 7v10"),
    ("page-last", "M7 7l5 5l-5 5M17 7v10"),
    ("plus", "M5 12h14M12 5v14"),
    ("ray-start-arrow", "M2 12a2 2 0 1 0 4 0a2 2 0 1 0-4 0M6 12h16M19 9l3 3l-3 3"),
    ("server", "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1"),
    ("tag-off-outline", "M3 3h8l10 10l-8 8L3 11zM3 21L21 3"),
    ("tag-outline", "M3 3h8l10 10l-8 8L3 11zM7 7h.1"),
    ("tag-plus-outline", "M3 3h8l10 10l-8 8L3 11zM9 12h6M12 9v6"),
    ("unfold-more-horizontal", "M8 9l4-4l4 4M8 15l4 4l4-4"),
];

/// For an icon that the table lacks, so that its button is not blank.
const CIRCLE: &str = "M6 12a6 6 0 1 0 12 0a6 6 0 1 0-12 0";

pub(super) fn style_sheet() -> String {
    let rule = |selector: &str, strokes: &str| {
        format!(
            "{selector}{{--icon:url(\"data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' \
             viewBox='0 0 24 24'%3E%3Cpath d='{strokes}' fill='none' stroke='black' \
             stroke-width='2' stroke-linecap='round' stroke-linejoin='round'/%3E%3C/svg%3E\")}}"
        )
    };
    let mut sheet = ".mdi::before{content:'';display:inline-block;flex:none;width:1em;height:1em;\
        background:currentColor;-webkit-mask:var(--icon);mask:var(--icon)}"
        .to_owned();
    sheet += &rule(".mdi", CIRCLE);
    sheet.extend(ICONS.iter().map(|(name, strokes)| rule(&format!(".mdi-{name}"), strokes)));
    sheet
}
