// The application of app.py, on node-postgres's pool with its default settings: `app.js URL FUNCTION`.
const { Pool } = require('pg');
const readline = require('readline');

const [connectionString, name] = process.argv.slice(2);
const pool = new Pool({ connectionString });
// The pool's manual requires a listener: without one, the loss of an idle connection ends the process.
pool.on('error', (error) => console.error(`an idle connection failed: ${error}`));

console.log('ready');
readline.createInterface({ input: process.stdin }).on('line', (line) => {
  const [number, seconds] = line.split(' ');
  pool.query(`select ${name}($1, $2)`, [number, seconds]).then(
    () => console.log(number, 'ok'),
    (error) => console.log(number, String(error).replace(/\s+/g, ' ')),
  );
});
