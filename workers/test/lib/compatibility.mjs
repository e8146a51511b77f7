// The only value of `compatibility`.

export const NEWEST_COMPATIBILITY = "0.1.9";
export const COMPATIBILITY = NEWEST_COMPATIBILITY;
