<?php
// The backend of the chat in ../guides/webhooks.md: WEBHOOK_SECRET=whsec_... php -S 127.0.0.1:8000 backend.php

function run(string $sql, string|int ...$values): PDOStatement {
    static $db = new PDO('sqlite:chat.db');
    $statement = $db->prepare($sql);
    $statement->execute($values);
    return $statement;
}

function answer(int $status, array $body = []): never {
    header('Content-Type: application/json', response_code: $status);
    exit(json_encode($body));
}

function is_signed(string $body): bool {
    [$id, $time] = [$_SERVER['HTTP_WEBHOOK_ID'] ?? '', (int) ($_SERVER['HTTP_WEBHOOK_TIMESTAMP'] ?? 0)];
    $key = base64_decode(substr(getenv('WEBHOOK_SECRET'), strlen('whsec_'))) ?: throw new Exception('set WEBHOOK_SECRET');
    $expected = 'v1,' . base64_encode(hash_hmac('sha256', "$id.$time.$body", $key, true));
    $signatures = explode(' ', $_SERVER['HTTP_WEBHOOK_SIGNATURE'] ?? '');
    return abs(time() - $time) <= 300 && array_filter($signatures, fn ($given) => hash_equals($expected, $given));
}

function on_presence(array $events): void {
    run('BEGIN');
    foreach ($events as ['seq' => $seq, 'type' => $type, 'namespace' => $namespace, 'room' => $room, 'user' => $user]) {
        if (run('UPDATE progress SET seq = ? WHERE seq < ?', $seq, $seq)->rowCount() === 0) continue; // A repeat.
        if ($type === 'reset') run('DELETE FROM members');
        if ($type === 'joined') run('INSERT INTO members VALUES (?, ?, ?) ON CONFLICT DO NOTHING', $namespace, $room, $user);
        if ($type === 'left') run('DELETE FROM members WHERE (namespace, room, user) = (?, ?, ?)', $namespace, $room, $user);
    }
    run('COMMIT');
}

function on_event(string $event, array $session, array $args): void {
    [$text, $id] = $args + [null, null];
    if ($event !== 'say' || !is_string($text) || !is_string($id) || !preg_match('/^[\w-]{1,64}$/D', $id)) answer(400);
    run('INSERT INTO messages VALUES (?, ?, ?) ON CONFLICT DO NOTHING', $session['user'], $id, $text); // Stored once.
    header("Idempotency-Key: $id"); // Shown once.
    $said = ['name' => $session['name'] ?? $session['user'], 'text' => $text];
    answer(200, ['calls' => [['emit' => ['to' => ['rooms' => ['lobby']], 'event' => 'said', 'args' => [$said]]]], 'ack' => ['ok']]);
}

http_response_code(500); // Until the work is done. With display_errors, PHP would answer a crash with 200.
run('CREATE TABLE IF NOT EXISTS members (namespace TEXT, room TEXT, user TEXT, PRIMARY KEY (namespace, room, user))');
run('CREATE TABLE IF NOT EXISTS messages (user TEXT, id TEXT, text TEXT, PRIMARY KEY (user, id))');
run('CREATE TABLE IF NOT EXISTS progress AS SELECT CAST(0 AS INTEGER) AS seq');

$body = file_get_contents('php://input');
if (!is_signed($body)) answer(401);
['type' => $type, 'data' => $data] = json_decode($body, true, flags: JSON_THROW_ON_ERROR);
if ($type === 'presence') on_presence($data);
if ($type === 'event') on_event($data['event'], $data['session'], $data['args']);
answer(200);
