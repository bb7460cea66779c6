<?php

// Answers the requests of a scene with PDO. In the mode "emulated", PDO writes the parameters into the SQL.

declare(strict_types=1);

$url = parse_url(getenv('DATABASE_URL'));
$address = "pgsql:host={$url['host']};port={$url['port']};dbname=" . ltrim($url['path'], '/');
$pdo = new PDO($address, $url['user'], $url['pass'], match ($argv[1]) {
    'prepared' => [],
    'unprepared' => [PDO::PGSQL_ATTR_DISABLE_PREPARES => true],
    'emulated' => [PDO::ATTR_EMULATE_PREPARES => true],
});

$query = function (string $sql, string ...$parameters) use ($pdo): array {
    $statement = $pdo->prepare($sql);
    foreach ($parameters as $index => $parameter) {
        [$type, $text] = explode(':', $parameter, 2);
        $statement->bindValue($index + 1, ...match ($type) {
            'int' => [(int) $text, PDO::PARAM_INT],
            'bool' => [$text === 'true', PDO::PARAM_BOOL],
            'null' => [null, PDO::PARAM_NULL],
            'bytes' => [hex2bin($text), PDO::PARAM_LOB],
            'ints', 'texts' => ['{' . $text . '}'],
            default => [$text],
        });
    }
    $statement->execute();
    $rows = $statement->fetchAll(PDO::FETCH_ASSOC);
    array_walk_recursive($rows, function (mixed &$value): void {
        $value = is_resource($value) ? bin2hex(stream_get_contents($value)) : $value;
    });
    return [$statement->rowCount(), $rows];
};

while (($line = fgets(STDIN)) !== false) {
    $fields = explode("\t", rtrim($line, "\n"));
    try {
        $result = match (array_shift($fields)) {
            'query', 'execute' => $query(...$fields),
            'begin' => $pdo->beginTransaction(),
            'commit' => $pdo->commit(),
            'rollback' => $pdo->rollBack(),
            'copy-in' => $pdo->pgsqlCopyFromArray('items', ["$fields[1]\t$fields[2]"], fields: 'id, name'),
        };
        echo json_encode($result, JSON_THROW_ON_ERROR), "\n";
    } catch (PDOException $error) {
        echo "error {$error->getCode()} ", json_encode($error->getMessage()), "\n";
    }
}
